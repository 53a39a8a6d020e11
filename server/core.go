package server

import (
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/format/kvwire"
	"flotilla/kv"
	"flotilla/raft/wire"
)

// propose has group g apply an encoded command of package kv, and returns the result.
//
// propose, get and scan are the three requests that the server makes of a key-value group. If the
// group has no leader, they wait a while and try again (withLeader). If this node cannot serve the
// request and names another node, r decides whether that redirect is returned to the client, or the
// request is retried here. Their errors have a wire.Code, which tells the client whether the
// request may have had an effect.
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
	if err != nil { // the command was applied, but its result cannot be decoded
		return kv.Result{}, &wire.Error{
			Code:   wire.CodeUnknownOutcome,
			Group:  g,
			Detail: "the machine's result is not one of kv",
			Cause:  err,
		}
	}
	return result, nil
}

// get reads a key with an encoded query of package kv. c says whether the read must be
// linearizable. The bool result says whether the key exists.
func (s *Server) get(
	ctx context.Context,
	g wire.GroupID,
	r redirectPolicy,
	query []byte,
	c protocol.Consistency,
) (kv.Item, bool, *wire.Error) {
	defer s.metrics.observeRead(time.Now())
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
	defer s.metrics.observeRead(time.Now())
	encoded, err := s.withLeader(ctx, r, func() ([]byte, error) {
		return s.host.Query(ctx, g, query, c)
	})
	if err != nil {
		return kv.Page{}, queryError(g, err)
	}
	page, err := kv.DecodePage(encoded)
	return page, queryError(g, err)
}

// commandError returns the error of a command as a *wire.Error. An error of any other type gets
// CodeUnknownOutcome, because the command may have been applied.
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

// queryError returns the error of a query as a *wire.Error, or nil if err is nil. A query changes
// nothing, so an error of any other type becomes a timeout or an internal error, and never an
// unknown outcome.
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

// checkKey returns an error if key is empty or too long.
func checkKey(key []byte) *wire.Error {
	if len(key) == 0 {
		return &wire.Error{Code: wire.CodeBadRequest, Detail: "the key is empty"}
	}
	if len(key) > kvwire.MaxKeyBytes {
		return &wire.Error{
			Code:   wire.CodeTooLarge,
			Detail: fmt.Sprintf("key of %d bytes, 1 to %d are allowed", len(key), kvwire.MaxKeyBytes),
		}
	}
	return nil
}

// checkValue returns an error if a value of n bytes is too long.
func checkValue(n int) *wire.Error {
	if n > kvwire.MaxValueBytes {
		return &wire.Error{
			Code:   wire.CodeTooLarge,
			Detail: fmt.Sprintf("value of %d bytes, %d at most", n, kvwire.MaxValueBytes),
		}
	}
	return nil
}

// groupOf returns the group of a key.
func (s *Server) groupOf(key []byte) wire.GroupID { return s.host.GroupOf(wire.ShardOf(key)) }

// storesKeys reports whether any shard of the keys is routed to group g. A group without shards may
// run another kind of state machine. A key-value command could make that machine fail on all nodes,
// so it must not be sent there.
func (s *Server) storesKeys(g wire.GroupID) bool {
	for shard := range wire.Shard(wire.Shards) {
		if s.host.GroupOf(shard) == g {
			return true
		}
	}
	return false
}
