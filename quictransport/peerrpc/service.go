package peerrpc

import (
	"context"
	"fmt"
	"iter"
	"reflect"
	"sync"

	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
)

// Service declares a call between nodes: its name, and the encodings of its request and reply. Both
// ends use the one declaration.
//
//	var hashService = peerrpc.NewService(
//		"keyspace.hash", peerrpc.GroupID, peerrpc.Record[StateHash](&codec))
//
//	hashService.Serve(host, serveHash)
//	hash, err := hashService.Call(ctx, host, node, group)
//
// Nodes of different versions call each other, so the name and the bytes of a released service
// never change. A node that lacks a service answers CodeUnreachable, like one that is down.
type Service[Request, Reply any] struct {
	Name    string
	Request Codec[Request]
	Reply   Codec[Reply]
}

// NewService returns a Service whose types are inferred from its codecs.
func NewService[Request, Reply any](name string, request Codec[Request], reply Codec[Reply]) Service[Request, Reply] {
	return Service[Request, Reply]{name, request, reply}
}

// Server is where a node registers the handlers of its services. Exchange and flotilla.Host
// implement it.
type Server interface {
	Handle(service string, handler Func)
}

// Intercept returns a Server that registers its handlers with server, and calls before ahead of
// each call of a handler. If before returns an error, the call fails with it.
func Intercept(server Server, before func(ctx context.Context, service string, request []byte) error) Server {
	return interceptor{server, before}
}

type interceptor struct {
	at     Server
	before func(ctx context.Context, service string, request []byte) error
}

func (i interceptor) Handle(service string, handler Func) {
	i.at.Handle(service, func(ctx context.Context, from wire.NodeID, request []byte) ([]byte, error) {
		if err := i.before(ctx, service, request); err != nil {
			return nil, err
		}
		return handler(ctx, from, request)
	})
}

// Caller sends a request to a given node, which may be this one. It must be safe for concurrent
// use. Exchange and flotilla.Host implement it.
type Caller interface {
	Call(ctx context.Context, to wire.NodeID, service string, request []byte) ([]byte, error)
}

// Group sends a request to one member of a Raft group, and chooses that member itself.
// flotilla.Group implements it.
type Group interface {
	Call(ctx context.Context, service string, request []byte) ([]byte, error)
}

// Serve registers handler for the service with server. A request that cannot be decoded gets
// CodeBadRequest and never reaches the handler. If the handler returns an error, its reply is
// dropped.
func (s Service[Request, Reply]) Serve(
	server Server,
	handler func(ctx context.Context, from wire.NodeID, request Request) (Reply, error),
) {
	server.Handle(s.Name, func(ctx context.Context, from wire.NodeID, encoded []byte) ([]byte, error) {
		request, err := s.Request.Decode(encoded)
		if err != nil {
			return nil, &wire.Error{Code: wire.CodeBadRequest, Cause: err}
		}
		var reply Reply
		err = guard.Catch(func() (err error) {
			reply, err = handler(ctx, from, request)
			return err
		})
		// Catch turns a panic into a *guard.Fault. Its field Work is set when the fault is
		// reported, which the Exchange does later. To a fault that is not reported yet, add the
		// group that the request names, so that the report can name the keyspace.
		if fault, ok := err.(*guard.Fault); ok && fault.Work == "" {
			fault.Group = groupOf(reflect.ValueOf(request))
		}
		if err != nil {
			return nil, err
		}
		return s.Reply.Encode(reply), nil
	})
}

// Call sends request to the node to, and returns its reply. It returns the errors of via unchanged,
// and CodeInternal for a reply that cannot be decoded. With an error, the reply is zero.
func (s Service[Request, Reply]) Call(ctx context.Context, via Caller, to wire.NodeID, request Request) (Reply, error) {
	return s.decodeReply(via.Call(ctx, to, s.Name, s.Request.Encode(request)))
}

// CallMember is like Call, but sends the request to the member that group chooses.
func (s Service[Request, Reply]) CallMember(ctx context.Context, group Group, request Request) (Reply, error) {
	return s.decodeReply(group.Call(ctx, s.Name, s.Request.Encode(request)))
}

// Answer is what Call would have returned for one node.
type Answer[Reply any] struct {
	Node  wire.NodeID
	Reply Reply
	Err   error
}

// Each calls all nodes concurrently, and yields one Answer for each in the order of arrival. So a
// silent node does not delay the other answers. The calls start when the iteration starts. Leaving
// the loop early cancels the remaining calls and waits for them to return.
func (s Service[Request, Reply]) Each(
	ctx context.Context,
	via Caller,
	nodes []wire.NodeID,
	request Request,
) iter.Seq[Answer[Reply]] {
	return func(yield func(Answer[Reply]) bool) {
		var calling sync.WaitGroup
		defer calling.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()

		encoded := s.Request.Encode(request)
		answers := make(chan Answer[Reply], len(nodes))
		for _, node := range nodes {
			calling.Go(func() {
				reply, err := s.decodeReply(via.Call(ctx, node, s.Name, encoded))
				answers <- Answer[Reply]{node, reply, err}
			})
		}

		for range nodes {
			if !yield(<-answers) {
				return
			}
		}
	}
}

// Gather calls all nodes concurrently, waits for all, and returns the replies of the
// successful calls.
func (s Service[Request, Reply]) Gather(
	ctx context.Context,
	via Caller,
	nodes []wire.NodeID,
	request Request,
) map[wire.NodeID]Reply {
	replies := make(map[wire.NodeID]Reply, len(nodes))
	for a := range s.Each(ctx, via, nodes, request) {
		if a.Err == nil {
			replies[a.Node] = a.Reply
		}
	}
	return replies
}

func (s Service[Request, Reply]) decodeReply(encoded []byte, err error) (zero Reply, _ error) {
	if err != nil {
		return zero, err
	}
	var reply Reply
	// Catch a panic here, because Each calls this method in goroutines of its own.
	err = guard.Catch(func() (err error) {
		reply, err = s.Reply.Decode(encoded)
		return err
	})
	if err != nil {
		return zero, &wire.Error{
			Code:   wire.CodeInternal,
			Detail: fmt.Sprintf("the reply of %q cannot be read", s.Name),
			Cause:  err,
		}
	}
	return reply, nil
}

// groupOf returns the first group that a request names, so that a panic can be reported with its
// keyspace. It searches the fields of structs, also nested ones. Without a group it returns 0,
// which is guard.NoGroup.
func groupOf(request reflect.Value) wire.GroupID {
	if request.Type() == reflect.TypeFor[wire.GroupID]() {
		return wire.GroupID(request.Uint())
	}
	if request.Kind() != reflect.Struct {
		return guard.NoGroup
	}
	for _, field := range request.Fields() {
		if id := groupOf(field); id != guard.NoGroup {
			return id
		}
	}
	return guard.NoGroup
}
