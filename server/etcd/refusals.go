package etcd

import (
	"errors"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/mvcc/mvccwire"
	"flotilla/server/internal/activity"
)

// tooMany returns etcd's error "too many requests" for a call that the limit by refuses.
//
// Refusals are counted for each limit, so that an operator sees which limit a keyspace runs into. A
// refusal is counted when the call ends (countingTransport.end), and refusingLimit then finds the
// limit from the call's error. But several limits share this one error, so the call remembers the
// limit in refusedBy.
func (c *call) tooMany(by activity.Limit) error {
	c.refusedBy.Store(&by)
	return rpctypes.ErrGRPCRequestTooManyRequests
}

// refusingLimit returns the limit that has ended c with the gRPC status err, or "" if none has.
func (c *call) refusingLimit(err error) activity.Limit {
	is := func(refusal mvccwire.Refusal) bool { return errors.Is(err, statusOf(refusal)) }
	switch s := status.Convert(err); {
	case errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests):
		if by := c.refusedBy.Load(); by != nil {
			return *by
		}
		// An error that did not come through tooMany is put down to a full queue.
		return activity.Queue
	case errors.Is(err, errStalled):
		// Too many watch streams have data that their clients do not read.
		return activity.Bytes
	case is(mvccwire.ErrNoSpace):
		return activity.Space
	case (is(mvccwire.ErrTooManyOps) || isMessageTooLarge(s)) && c.isLink():
		// A link, by which another cluster follows this keyspace, sends oversized requests to find
		// out the limits. They do not count as refusals.
	case errors.Is(err, rpctypes.ErrGRPCRequestTooLarge), is(mvccwire.ErrTooManyOps),
		is(mvccwire.ErrAnswerTooLarge), is(mvccwire.ErrTooMuchWork):
		return activity.Size
	case isMessageTooLarge(s):
		return activity.Size
	case isMemoryRefusal(err), isRelayedMemoryRefusal(s):
		return activity.Memory
	}
	return ""
}

// isMessageTooLarge reports whether gRPC has refused to read a message. Only its text says so.
func isMessageTooLarge(s *status.Status) bool {
	return s.Code() == codes.ResourceExhausted && strings.HasPrefix(s.Message(), "grpc: ")
}

// isMemoryRefusal reports whether the gRPC status err is a refusal by this node's memory budget.
// Either other calls hold the memory now (overloadError), or the call needs more than the budget
// can ever give (memoryError).
func isMemoryRefusal(err error) bool {
	overload, _ := errors.AsType[overloadError](err)
	_, final := errors.AsType[memoryError](err)
	return overload.memory || final
}

// isRelayedMemoryRefusal reports whether s passes on a refusal by the memory budget of another
// node: the one that has the replica, or a link's source. Released nodes send only its text.
func isRelayedMemoryRefusal(s *status.Status) bool {
	return s.Code() == codes.ResourceExhausted && strings.Contains(s.Message(), "memory")
}

// refused counts a refusal for a keyspace, and for the node.
func (c *Config) refused(meter *activity.Meter, by activity.Limit) {
	meter.Refused(by)
	if c.Refused != nil {
		c.Refused(string(by))
	}
}

// countIn makes the connection count among the connections of meter, which holds one keyspace's
// statistics. It takes the connection out of the meter that has counted it so far. If meter is nil,
// or the connection has ended, the connection counts nowhere.
func (c *conn) countIn(meter *activity.Meter) {
	if c.counted.Load() == meter {
		return
	}
	if meter != nil {
		meter.Connections.Add(1)
	}
	if was := c.counted.Swap(meter); was != nil {
		was.Connections.Add(-1)
	}
	// The connection may have ended meanwhile, and then nobody else would take it out of meter.
	if c.ctx.Err() != nil {
		c.countIn(nil)
	}
}
