package server

import (
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla/client/protocol"
	"flotilla/kv"
	"flotilla/raft/wire"
)

// propose has group g apply an encoded command of package kv, and returns the result. Like get and
// scan, it waits a while if the group has no leader (withLeader). r says whether a redirect to
// another node is returned to the client, or retried at this node.
func (s *Server) propose(
	ctx context.Context,
	g wire.GroupID,
	r redirectPolicy,
	command []byte,
) (kv.Result, *wire.Error) {
	began := time.Now()
	encoded, err := s.withLeader(ctx, r, func() ([]byte, error) {
		return s.host.Propose(ctx, g, command)
	})
	// Count the write in the metrics.
	s.Wrote(began, err)
	if err != nil {
		return kv.Result{}, commandError(g, err)
	}

	result, err := kv.DecodeResult(encoded)
	if err != nil { // applied, but the result is unreadable
		return kv.Result{}, &wire.Error{
			Code:   wire.CodeUnknownOutcome,
			Group:  g,
			Detail: "the machine's result is not one of kv",
			Cause:  err,
		}
	}
	return result, nil
}

// get reads a key with an encoded query of package kv. The bool says whether the key exists.
func (s *Server) get(
	ctx context.Context,
	g wire.GroupID,
	r redirectPolicy,
	query []byte,
	c protocol.Consistency,
) (kv.Item, bool, *wire.Error) {
	defer s.metrics.read(time.Now())
	encoded, err := s.withLeader(ctx, r, func() ([]byte, error) {
		return s.host.Query(ctx, g, query, c)
	})
	if err != nil {
		return kv.Item{}, false, queryError(g, err)
	}
	it, ok, err := kv.DecodeValue(encoded)
	return it, ok, queryError(g, err)
}

// scan reads one page of a range of keys, with an encoded query of package kv.
func (s *Server) scan(
	ctx context.Context,
	g wire.GroupID,
	r redirectPolicy,
	query []byte,
	c protocol.Consistency,
) (kv.Page, *wire.Error) {
	defer s.metrics.read(time.Now())
	encoded, err := s.withLeader(ctx, r, func() ([]byte, error) {
		return s.host.Query(ctx, g, query, c)
	})
	if err != nil {
		return kv.Page{}, queryError(g, err)
	}
	page, err := kv.DecodePage(encoded)
	return page, queryError(g, err)
}

// commandError returns err as a *wire.Error. An error of any other type becomes an unknown outcome,
// because the command may have been applied.
func commandError(g wire.GroupID, err error) *wire.Error {
	if e, ok := errors.AsType[*wire.Error](err); ok {
		return e
	}
	return &wire.Error{
		Code:   wire.CodeUnknownOutcome,
		Group:  g,
		Detail: "no answer in time",
		Cause:  err,
	}
}

// queryError returns err, which may be nil, as a *wire.Error. A query changes nothing, so an error
// of any other type becomes a timeout or an internal error, and never an unknown outcome.
func queryError(g wire.GroupID, err error) *wire.Error {
	switch e, typed := errors.AsType[*wire.Error](err); {
	case typed, err == nil: // e is nil if err is
		return e
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled), errors.Is(err, errClosed):
		return &wire.Error{
			Code:   wire.CodeTimeout,
			Group:  g,
			Detail: "no answer in time",
			Cause:  err,
		}
	}
	return &wire.Error{Code: wire.CodeInternal, Group: g, Cause: err}
}

// notServing converts err, the reason why the node does not serve, to a *wire.Error.
func notServing(err error) *wire.Error {
	if e, ok := errors.AsType[*wire.Error](err); ok {
		return e
	}
	return &wire.Error{Code: wire.CodeNoLeader, Detail: "the node does not serve yet", Cause: err}
}

// checkKey refuses keys over their limits before anything is replicated.
func checkKey(key []byte) *wire.Error {
	if len(key) == 0 {
		return &wire.Error{Code: wire.CodeBadRequest, Detail: "the key is empty"}
	}
	if len(key) > protocol.MaxKeyBytes {
		return &wire.Error{
			Code:   wire.CodeTooLarge,
			Detail: fmt.Sprintf("key of %d bytes, 1 to %d are allowed", len(key), protocol.MaxKeyBytes),
		}
	}
	return nil
}

// checkValue refuses values over their limit.
func checkValue(n int) *wire.Error {
	if n > protocol.MaxValueBytes {
		return &wire.Error{
			Code:   wire.CodeTooLarge,
			Detail: fmt.Sprintf("value of %d bytes, %d at most", n, protocol.MaxValueBytes),
		}
	}
	return nil
}

// groupOf returns the group of a key.
func (s *Server) groupOf(key []byte) wire.GroupID { return s.host.GroupOf(wire.ShardOf(key)) }

// storesKeys reports whether keys are routed to group g. Other groups may run another kind of
// machine, which a key-value command could take out of service on all nodes.
func (s *Server) storesKeys(g wire.GroupID) bool {
	for shard := range wire.Shard(wire.Shards) {
		if s.host.GroupOf(shard) == g {
			return true
		}
	}
	return false
}
