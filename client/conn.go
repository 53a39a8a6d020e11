package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

// errLost says that a connection has ended while a request was waiting for its reply. The request
// may have been carried out.
var errLost = errors.New("connection lost")

// call is one request that waits for its reply.
//
// Calls are reused through a pool, so the channel done must be empty when a call is released. To
// ensure that, only the goroutine that removes a call from its connection's table may send on done,
// and only once.
type call struct {
	done  chan struct{}
	reply protocol.Reply
	err   error
	// group is the group whose leader is asked, or MetadataGroup if any node can answer. since is
	// the start of the call, and due the end of its timeout at the node. They are set before the
	// call enters a connection's table; other goroutines read them only while it is there.
	group      wire.GroupID
	since, due time.Time
}

var callPool = sync.Pool{New: func() any { return &call{done: make(chan struct{}, 1)} }}

func (c *call) release() {
	c.reply, c.err = protocol.Reply{}, nil
	callPool.Put(c)
}

// conn is one connection to one node, which many calls share. The embedded bareConn is the QUIC
// connection, with the one stream that carries all requests and replies.
//
// Each call gets the next id (mu.lastID) and enters the table mu.calls. Its request is queued in
// c.out, and the goroutine c.write sends it. The goroutine c.read finds the call by the id in the
// reply, removes it from the table, and wakes the caller. A caller that gives up removes its call
// itself. When the connection ends, fail sets mu.err and fails all calls in the table.
type conn struct {
	*bareConn
	addr string
	out  *protocol.Writer
	// failed is set when the connection has ended.
	failed atomic.Bool
	// silent is set while calls wait and no reply arrives. Other nodes are preferred then.
	silent atomic.Bool
	mu     struct {
		sync.Mutex
		calls  map[uint64]*call
		lastID uint64
		err    error
		// isReplaced says that another connection has taken over, and this one is about to end.
		isReplaced bool
		// replies counts the replies received. repliesAtCheck and quietSince belong to
		// Client.redirectSlowCalls, the goroutine that sets silent. quietSince is when it last
		// found the connection making progress, and repliesAtCheck is the value of replies at that
		// time.
		replies, repliesAtCheck uint64
		quietSince              time.Time
		stall                   stallWatch
	}
}

// handshake opens the stream on a new connection. The client sends a hello with the protocol
// versions that it speaks. The node answers with a welcome, which has the chosen version and the
// node's identity. ctx must have a deadline.
func (bc *bareConn) handshake(ctx context.Context) error {
	stream, err := bc.qc.OpenStreamSync(ctx)
	if err != nil {
		return err
	}

	deadline, _ := ctx.Deadline()
	_ = stream.SetDeadline(deadline) // fails only on a dead stream, which the next call reports
	hello := protocol.AppendFrame(nil, func(dst []byte) []byte {
		return protocol.AppendHello(dst, protocol.Hello{Min: protocol.VersionMin, Max: protocol.VersionMax})
	})
	if _, err := stream.Write(hello); err != nil {
		return err
	}

	bc.stream = &meteredStream{Stream: stream}
	frames := protocol.NewFrameReader(bc.stream)
	body, err := frames.Next()
	if err != nil {
		return err
	}

	welcome, err := protocol.DecodeWelcome(body)
	if err != nil {
		return err
	}
	if welcome.Version < protocol.VersionMin {
		return ErrOldNode
	}
	if welcome.Version > protocol.VersionMax {
		return errUnexpected
	}

	bc.frames = frames
	bc.node = welcome.Node
	bc.cluster = welcome.ClusterID
	bc.run = welcome.Run
	return stream.SetDeadline(time.Time{})
}

func newConn(addr string, bc *bareConn) *conn {
	c := &conn{bareConn: bc, addr: addr, out: protocol.NewWriter(maxBacklogBytes, writeTimeout)}
	c.mu.calls = make(map[uint64]*call)
	return c
}

// write sends the queued requests until the connection ends.
func (c *conn) write() {
	if err := c.out.Run(c.stream); err != nil {
		c.fail(err)
	}
}

// read reads replies until the connection ends.
func (c *conn) read() {
	var reply protocol.Reply
	for {
		body, err := c.frames.Next()
		if err == nil {
			err = protocol.DecodeReply(body, &reply)
		}
		if err != nil {
			c.fail(err)
			return
		}
		c.deliver(body, &reply)
	}
}

// deliver hands a reply to its call, unless the caller has given up.
func (c *conn) deliver(body []byte, reply *protocol.Reply) {
	c.mu.Lock()
	pending := c.mu.calls[reply.ID]
	delete(c.mu.calls, reply.ID)
	c.mu.replies++
	c.mu.stall.due = time.Time{}
	c.mu.Unlock()
	if pending == nil {
		return
	}

	// The slices in reply point into body, which the next frame overwrites, so they must be copied.
	// A page of keys has many such slices, so it is decoded again from a copy of the whole body.
	if reply.Kind == protocol.ReplyPage {
		pending.err = protocol.DecodeReply(bytes.Clone(body), &pending.reply)
	} else {
		pending.reply = *reply
		pending.reply.Items = nil
		pending.reply.Value = bytes.Clone(reply.Value)
	}
	pending.done <- struct{}{} // From here on the caller owns pending.
}

// fail ends the connection and fails all pending calls with errLost.
func (c *conn) fail(err error) {
	c.mu.Lock()
	if c.mu.err != nil {
		c.mu.Unlock()
		return
	}

	// Prefer the QUIC connection's error, which says more than the stream's.
	err = cmp.Or(context.Cause(c.qc.Context()), err)
	c.mu.err = err
	calls := c.mu.calls
	c.mu.calls = nil
	c.mu.Unlock()
	c.failed.Store(true)
	c.out.Close()
	c.close()
	for _, pending := range calls {
		pending.err = fmt.Errorf("%w: %w", errLost, err)
		pending.done <- struct{}{}
	}
}

// call sends q and waits for the reply. g is the group whose leader is asked, or MetadataGroup if
// any node can answer. sent says whether q may have left the client.
func (c *conn) call(ctx context.Context, g wire.GroupID, q *protocol.Request) (_ protocol.Reply, sent bool, _ error) {
	pending := callPool.Get().(*call)
	defer pending.release()
	pending.group, pending.since = g, time.Now()
	pending.due = pending.since.Add(q.Timeout)
	c.mu.Lock()
	if err := c.mu.err; err != nil {
		c.mu.Unlock()
		return protocol.Reply{}, false, err
	}
	if c.mu.isReplaced {
		c.mu.Unlock()
		return protocol.Reply{}, false, errReplaced
	}

	c.mu.lastID++
	q.ID = c.mu.lastID
	c.mu.calls[q.ID] = pending
	c.mu.stall.expect(pending.due)
	c.mu.Unlock()
	if err := c.out.Request(q); err != nil {
		c.abandon(q.ID, pending)
		return protocol.Reply{}, false, err
	}

	select {
	case <-pending.done:
	case <-ctx.Done():
		if answered := c.abandon(q.ID, pending); !answered {
			return protocol.Reply{}, true, context.Cause(ctx)
		}
	}
	return pending.reply, true, pending.err
}

// abandon removes pending from the table. It reports whether the call had ended before that, by a
// reply or by fail. Afterwards no other goroutine touches pending.
func (c *conn) abandon(id uint64, pending *call) (answered bool) {
	c.mu.Lock()
	_, waiting := c.mu.calls[id]
	delete(c.mu.calls, id)
	c.mu.Unlock()
	if !waiting {
		<-pending.done // The goroutine that removed the call is about to send.
	}
	return !waiting
}
