package server

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

// export streams the group's snapshot as fast as the client reads, so that each side holds only a few pieces. The final reply
// is the last piece or an error.
func (t *task) export() {
	c := t.conn
	err := c.enterExport(t.group)
	if err == nil {
		leave := sync.OnceFunc(c.leaveExport)
		err = t.send(leave)
		leave()
	}
	if err != nil {
		_ = c.reply(&protocol.Reply{Kind: protocol.ReplyError, ID: t.id, Err: err}) // on failure, reply closes the connection
	}
	c.server.metrics.request(err)
}

// send writes the snapshot to the client, and gives signs of life while it is being made. It calls leave before the last
// piece goes out, because the client may then ask for the next snapshot at once.
func (t *task) send(leave func()) *wire.Error {
	c := t.conn
	ctx, cancel := context.WithCancel(c.ctx)
	out := &pieces{ctx: ctx, c: c, id: t.id, leave: leave}
	quiet := make(chan struct{})
	go func() {
		defer close(quiet)
		out.beat(c.server.limits.exportBeat)
	}()
	err := c.server.host.Export(ctx, t.group, out)
	cancel()
	<-quiet
	if err == nil {
		err = out.end(c.ctx)
	}
	if err != nil {
		return explained(queryError(t.group, err))
	}
	return nil
}

// enterExport reserves a place for an export. A connection has one place, the node limits.exports.
func (c *clientConn) enterExport(g wire.GroupID) *wire.Error {
	switch {
	case !c.exporting.CompareAndSwap(false, true):
		return &wire.Error{Code: wire.CodeOverloaded, Group: g, Detail: "another snapshot is on its way on this connection"}
	case !c.server.exports.TryAcquire(1):
		c.exporting.Store(false)
		return &wire.Error{Code: wire.CodeOverloaded, Group: g, Detail: "this node is busy with other snapshots for clients"}
	}
	return nil
}

func (c *clientConn) leaveExport() {
	c.server.exports.Release(1)
	c.exporting.Store(false)
}

// pieces is an io.Writer whose bytes reach the client as replies. One goroutine writes; beat runs beside it.
type pieces struct {
	ctx   context.Context // of the one export
	c     *clientConn
	id    uint64
	buf   []byte
	leave func()
	// told is set when a piece is sent, which makes the next beat unnecessary.
	told atomic.Bool
}

// Write implements io.Writer. It blocks while the client does not take what was written before.
func (p *pieces) Write(b []byte) (n int, err error) {
	for len(b) > 0 && err == nil {
		k := min(len(b), protocol.MaxPieceBytes-len(p.buf))
		p.buf = append(p.buf, b[:k]...)
		n, b = n+k, b[k:]
		if len(p.buf) == protocol.MaxPieceBytes {
			err = p.push(p.ctx, true)
		}
	}
	return n, err
}

// end sends what is left, as the last piece.
func (p *pieces) end(ctx context.Context) error { return p.push(ctx, false) }

func (p *pieces) push(ctx context.Context, more bool) error {
	if err := p.c.out.Below(ctx, p.c.server.limits.exportBytes); err != nil {
		return &wire.Error{Code: wire.CodeStopped, Cause: err}
	}
	if !more {
		p.leave()
	}
	err := p.c.out.Reply(&protocol.Reply{Kind: protocol.ReplyExport, ID: p.id, More: more, Value: p.buf})
	p.buf = p.buf[:0]
	p.told.Store(true)
	if err != nil && !errors.Is(err, protocol.ErrWriterClosed) {
		return fmt.Errorf("send a piece of a snapshot: %w", err)
	}
	return err
}

// beat sends an empty piece in each interval without data. This keeps the client waiting while the snapshot is being made or
// the disk is busy.
func (p *pieces) beat(every time.Duration) {
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		select {
		case <-p.ctx.Done():
			return
		case <-tick.C:
		}
		if !p.told.Swap(false) && p.c.out.Below(p.ctx, p.c.server.limits.exportBytes) == nil {
			_ = p.c.reply(&protocol.Reply{Kind: protocol.ReplyExport, ID: p.id, More: true}) // on failure, reply closes the connection
		}
	}
}
