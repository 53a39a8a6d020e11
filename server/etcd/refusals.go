package etcd

import (
	"errors"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/format/mvccwire"
	"flotilla/server/internal/activity"
)

// tooMany returns etcd's error "too many requests", and records that the limit named by has refused
// the call.
//
// A node counts the refused calls of each keyspace by limit, so that an operator sees which limit
// the keyspace runs into. An activity.Limit is the name of a limit, and an activity.Meter holds a
// keyspace's counters. When a call ends, countingTransport.end passes its error to refusingLimit,
// which derives the limit from it. Several limits give the error "too many requests", so for that
// error the call must remember the limit, in refusedBy.
func (c *call) tooMany(by activity.Limit) error {
	c.refusedBy.Store(&by)
	return rpctypes.ErrGRPCRequestTooManyRequests
}

// refusingLimit returns the limit that has refused c, which has ended with the gRPC status err. It
// returns "" if no limit has caused err.
func (c *call) refusingLimit(err error) activity.Limit {
	is := func(refusal mvccwire.Refusal) bool { return errors.Is(err, statusOf(refusal)) }
	switch s := status.Convert(err); {
	case errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests):
		if by := c.refusedBy.Load(); by != nil {
			return *by
		}
		// If tooMany has not recorded a limit, assume that a queue was full.
		return activity.Queue
	case errors.Is(err, errStalled):
		// Too many watch streams hold data that their clients do not read. That counts as the limit
		// on bytes.
		return activity.Bytes
	case is(mvccwire.ErrNoSpace):
		return activity.Space
	case is(mvccwire.ErrTooManyOps), isMessageTooLarge(s):
		// A link, by which another cluster follows this keyspace, sends oversized requests to find
		// out the limits. They do not count as refusals.
		if c.isLink() {
			return ""
		}
		return activity.Size
	case errors.Is(err, rpctypes.ErrGRPCRequestTooLarge), is(mvccwire.ErrAnswerTooLarge), is(mvccwire.ErrTooMuchWork):
		return activity.Size
	case isMemoryRefusal(err), isRelayedMemoryRefusal(s):
		return activity.Memory
	}
	return ""
}

// isMessageTooLarge reports whether gRPC has refused a message because of its size. That error has
// no code of its own, so it is recognised by its text.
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

// isRelayedMemoryRefusal reports whether s is a refusal by the memory budget of another node, to
// which this node has forwarded the call. That is the node with the keyspace's replica, or the
// cluster that the keyspace follows. Released versions send no code for such a refusal, so it is
// recognised by its text.
func isRelayedMemoryRefusal(s *status.Status) bool {
	return s.Code() == codes.ResourceExhausted && strings.Contains(s.Message(), "memory")
}

// refused counts a refusal in the keyspace's meter, and reports it to the hook c.Refused, which
// counts for the whole node.
func (c *Config) refused(meter *activity.Meter, by activity.Limit) {
	meter.Refused(by)
	if c.Refused != nil {
		c.Refused(string(by))
	}
}

// countIn moves the connection into meter's count of open connections, and out of the meter that
// has counted it so far (c.meter). If meter is nil, or the connection has ended, no meter counts
// the connection afterwards.
func (c *conn) countIn(meter *activity.Meter) {
	if c.meter.Load() == meter {
		return
	}
	if meter != nil {
		meter.Connections.Add(1)
	}
	if was := c.meter.Swap(meter); was != nil {
		was.Connections.Add(-1)
	}
	// The connection may have ended meanwhile, and then nobody else would take it out of meter.
	if c.ctx.Err() != nil {
		c.countIn(nil)
	}
}
