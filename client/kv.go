package client

import (
	"context"
	"errors"
	"fmt"

	"flotilla/client/protocol"
	"flotilla/internal/format/kvwire"
	"flotilla/raft/wire"
)

// Result describes a successful write.
type Result struct {
	// Revision is the group's revision after the write. For a put, it is also the key's.
	Revision Revision
	// Group is the group that holds the key. Epoch is the cluster's epoch, which counts the
	// leaderships of group 0, as the answering node had applied it.
	Group wire.GroupID
	Epoch uint64
}

// Item is a key with its value. Revision is that of the key's last write, and Group is the group
// that holds the key.
type Item struct {
	Key      []byte
	Value    []byte
	Revision Revision
	Group    wire.GroupID
}

// Put sets key to value. Errors are *Error.
func (c *Client) Put(ctx context.Context, key, value []byte) (Result, error) {
	return c.write(ctx, "put", protocol.Request{Kind: protocol.KindPut, Key: key, Value: value})
}

// PutIf sets key to value if the key's revision equals expected. An expected of 0 means that the
// key must not exist. Otherwise PutIf fails with ErrPrecondition, and the *Error has the key's
// present revision.
func (c *Client) PutIf(ctx context.Context, key, value []byte, expected Revision) (Result, error) {
	return c.write(ctx, "put", protocol.Request{
		Kind:    protocol.KindPut,
		Key:     key,
		Value:   value,
		Require: kvwire.AtRevision(expected),
	})
}

// Delete removes key. It fails with ErrNotFound if the key does not exist. Errors are *Error.
func (c *Client) Delete(ctx context.Context, key []byte) (Result, error) {
	return c.write(ctx, "delete", protocol.Request{Kind: protocol.KindDelete, Key: key})
}

// DeleteIf removes key if its revision equals expected. Otherwise it fails as PutIf does.
func (c *Client) DeleteIf(ctx context.Context, key []byte, expected Revision) (Result, error) {
	return c.write(ctx, "delete", protocol.Request{
		Kind:    protocol.KindDelete,
		Key:     key,
		Require: kvwire.AtRevision(expected),
	})
}

// Get reads key linearizably: it sees every write that was acknowledged before the call. It fails
// with ErrNotFound if the key does not exist.
func (c *Client) Get(ctx context.Context, key []byte) (Item, error) {
	return c.get(ctx, key, protocol.Linearizable)
}

// GetStale reads key from the state of whichever node answers, which may be behind.
func (c *Client) GetStale(ctx context.Context, key []byte) (Item, error) {
	return c.get(ctx, key, protocol.Stale)
}

func (c *Client) get(ctx context.Context, key []byte, consistency protocol.Consistency) (Item, error) {
	if err := checkKey("get", key); err != nil {
		return Item{}, err
	}
	r, err := c.read(ctx, key, &protocol.Request{
		Kind:        protocol.KindGet,
		Key:         key,
		Consistency: consistency,
	})
	switch {
	case err != nil:
		return Item{}, noEffectError("get", key, err)
	case r.Kind != protocol.ReplyValue:
		return Item{}, noEffectError("get", key, errUnexpected)
	case r.Outcome != kvwire.OK:
		// A read has no present revision and no precondition to report, hence the zeros.
		return Item{}, refused("get", key, r.Outcome, 0, 0)
	}
	return Item{Key: key, Value: r.Value, Revision: r.Revision, Group: r.Group}, nil
}

func checkKey(op string, key []byte) error {
	if len(key) == 0 || len(key) > kvwire.MaxKeyBytes {
		return tooLarge(op, key, fmt.Sprintf("key of %d bytes", len(key)))
	}
	return nil
}

func tooLarge(op string, key []byte, detail string) *Error {
	problem := protocol.ProblemOf(&wire.Error{Code: wire.CodeTooLarge})
	problem.Message = detail
	return &Error{Op: op, Key: string(key[:min(len(key), 64)]), Problem: problem}
}

// write applies q exactly once, or returns an error that says whether it may have been applied.
//
// If an answer is lost, the client must send the write again without having it applied twice. So
// the client has a session with each group, and numbers its writes in that session. A ticket is the
// session's id and one such sequence number. The group remembers the results for a window of recent
// numbers, and answers a repeated write from there.
//
// write takes a ticket, and writeOnce sends all tries under it. If the session has expired or the
// key has moved to another group, the ticket is useless. write then takes a new one, but only if no
// try under the old one can have been applied.
func (c *Client) write(ctx context.Context, op string, q protocol.Request) (Result, error) {
	if err := checkKey(op, q.Key); err != nil {
		return Result{}, err
	}
	if len(q.Value) > kvwire.MaxValueBytes {
		return Result{}, tooLarge(op, q.Key, fmt.Sprintf("value of %d bytes", len(q.Value)))
	}

	delay := newBackoff()
	for {
		q.Group = c.groupOf(q.Key)
		s := c.session(q.Group)
		t, err := c.acquireTicket(ctx, s)
		if err != nil {
			// a write that was not sent had no effect
			return Result{}, noEffectError(op, q.Key, err)
		}
		result, err := c.writeOnce(ctx, op, s, t, &delay, &q)
		s.finish(t)
		if err != errNewTicket {
			return result, err
		}
		// The backoff remembers the last refusal. Forget it, because it was about the old ticket.
		delay.refusal = nil
	}
}

// errNewTicket says that a write had no effect and needs a new ticket, because the session expired
// or the key moved.
var errNewTicket = errors.New("the write needs a new ticket")

// writeOnce sends q under the ticket t, and tries again until the outcome is known or ctx ends. All
// tries have the same sequence number, so the group applies at most one of them.
//
// A try may end with an unknown outcome, for example if its answer is lost. From then on, only a
// result from the group's state machine settles the matter. If a node merely refuses a later try,
// the earlier one may still have been applied.
func (c *Client) writeOnce(
	ctx context.Context,
	op string,
	s *session,
	t ticket,
	delay *backoff,
	q *protocol.Request,
) (Result, error) {
	unknown := false // some try may have been applied
	for {
		q.Session = t.id
		q.Sequence = t.seq
		// Tell the group which earlier results it may forget.
		q.Acked = s.ackedBelow(t)
		r, uncertain, err := c.try(ctx, c.target(q.Group), q.Group, q)
		switch {
		case err != nil:
			unknown = unknown || uncertain
		case r.Kind != protocol.ReplyWrite:
			return Result{}, uncertainWrite(op, q.Key, errUnexpected)
		case r.Outcome == kvwire.OK:
			return Result{Revision: r.Revision, Group: r.Group, Epoch: r.Epoch}, nil
		case endsSession(r.Outcome):
			s.expire(t)
			if unknown {
				return Result{}, uncertainWrite(op, q.Key, errors.New("the session expired meanwhile"))
			}
			return Result{}, errNewTicket
		default:
			// The group has refused the write conclusively, for example because a
			// precondition failed.
			return Result{}, refused(op, q.Key, r.Outcome, r.Revision, q.Require)
		}
		// The try has failed with err. If the node does not know the group, the key may have moved
		// to another one, so ask for new routes. Follow the key only if no try can have been
		// applied in the old group.
		if wire.CodeOf(err) == wire.CodeUnknownGroup {
			c.requestRefresh()
			if !unknown && c.groupOf(q.Key) != q.Group {
				return Result{}, errNewTicket
			}
		}

		if err := c.awaitRetry(ctx, q.Group, delay, err); err != nil {
			if unknown {
				return Result{}, uncertainWrite(op, q.Key, err)
			}
			return Result{}, noEffectError(op, q.Key, err)
		}
	}
}

// endsSession reports whether the outcome o of a write shows that its session cannot be used any
// more. Either the group does not know the session (SessionExpired), or the sequence number lies
// before (Acknowledged) or after (Window) the numbers that it accepts. A wrong number means that
// another client uses the same session id.
func endsSession(o kvwire.Outcome) bool {
	return o == kvwire.SessionExpired || o == kvwire.Acknowledged || o == kvwire.Window
}
