package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// Export fetches a snapshot of group g that contains every write acknowledged before the call.
//
// consume must read the stream to its end and check it with a snapshotstream.Decoder, because it
// may be truncated or corrupt. If it is, or if the connection breaks or the leader changes, consume
// is called again with a new snapshot. Any other error from consume ends the export.
//
// Export gives up when ctx ends, after 30 seconds without data, or after ten broken snapshots. For
// a deleted group it fails with CodeUnknownGroup. It holds one chunk in memory at a time. consume
// may pause for up to an hour.
func (c *Client) Export(ctx context.Context, g wire.GroupID, consume func(io.Reader) error) error {
	conns := exportConns{}
	defer conns.close()
	return c.export(ctx, conns, g, wire.NoNode, consume)
}

// exportConns holds idle connections by node, so that a series of exports in one goroutine can
// reuse them. An export has a connection to itself, apart from the one that the client's other
// calls share.
type exportConns map[*peer]*bareConn

func (conns exportConns) close() {
	for _, bc := range conns {
		bc.close()
	}
}

// export implements Export. It takes idle connections from conns, and returns them there. likely is
// the caller's guess at g's leader, or NoNode.
//
// Each try chooses a node (exportPeer), and streams the snapshot from it to consume (exportOnce).
// After a failed try, export waits and tries again. An export changes nothing, so its errors are
// marked as having had no effect.
func (c *Client) export(
	ctx context.Context,
	conns exportConns,
	g wire.GroupID,
	likely wire.NodeID,
	consume func(io.Reader) error,
) error {
	op := "export group " + g.String()
	// This special id asks for group 0, even if that group has no leader.
	if g == ops.NewestReachableCatalog {
		op = "export the catalog"
	}

	ctx, idle, end, err := c.beginTransfer(ctx)
	if err != nil {
		return noEffectError(op, nil, err)
	}
	defer end()

	delay := newBackoff()
	interrupted := 0 // the tries that broke after data had begun to arrive
	var previousErr error
	for {
		at := c.exportPeer(g, likely, previousErr)
		chunksBefore := idle.chunks
		final, err := c.exportOnce(ctx, conns, at, g, idle, consume)
		idle.awaitNode()
		if err == nil || final {
			return err
		}
		if wire.CodeOf(err) == wire.CodeUnknownGroup {
			return noEffectError(op, nil, err)
		}
		previousErr = err
		if at != nil {
			// Prefer other nodes for a while.
			at.avoid()
		}
		if idle.chunks > chunksBefore {
			interrupted++
			delay = newBackoff()
		}

		if interrupted >= exportTries {
			return noEffectError(op, nil, fmt.Errorf("%d snapshot transfers were interrupted, the last one: %w",
				interrupted, err))
		}
		if err := c.awaitRetry(ctx, g, &delay, err); err != nil {
			return noEffectError(op, nil, err)
		}
	}
}

// exportPeer chooses the node to ask for g's snapshot. last is the error of the previous try, or
// nil. Only the leader exports. So if last names the leader, that node is chosen even if no
// connection to it is open.
func (c *Client) exportPeer(g wire.GroupID, likely wire.NodeID, last error) *peer {
	refused, ok := errors.AsType[*wire.Error](last)
	if ok && refused.Code == wire.CodeNotLeader && c.knowsAddr(refused.Leader) {
		return c.peerOf(refused.Leader)
	}
	// On the first try, if the client's routing table has no leader for g, use the caller's guess.
	// Do so only if that node is connected, which ensureDialing reports.
	if last == nil && c.routes.Load().leaders[g] == wire.NoNode {
		if p := c.peerOf(likely); c.ensureDialing(p) {
			return p
		}
	}
	// Choose as for any request: the leader if it is known, and otherwise any node.
	return c.target(g)
}

// beginTransfer returns the context for transferring a file. The context ends when the client is
// closed, or when idle has waited for the node for transferIdleTimeout. The caller must call end
// afterwards, and Client.Close waits for that.
func (c *Client) beginTransfer(ctx context.Context) (_ context.Context, idle *idleWatch, end func(), _ error) {
	ended := make(chan struct{})
	// Close waits for all goroutines that spawn has started. This one does nothing, and only makes
	// Close wait for the transfer.
	if !c.spawn(func() { <-ended }) {
		return nil, nil, nil, ErrClosed
	}
	ctx, cancel := context.WithCancelCause(ctx)
	detach := context.AfterFunc(c.ctx, func() { cancel(ErrClosed) })
	idleTimer := time.AfterFunc(transferIdleTimeout, func() { cancel(protocol.NoAnswer(transferIdleTimeout)) })
	end = func() {
		idleTimer.Stop()
		detach()
		cancel(nil)
		close(ended)
	}
	return ctx, &idleWatch{timer: idleTimer}, end, nil
}

// idleWatch times how long a transfer waits for its node. It stands still while the caller has the
// data, because a caller that pauses is no fault of the node. One goroutine uses it at a time.
type idleWatch struct {
	timer   *time.Timer
	stopped bool
	// chunks counts the calls of gotChunk.
	chunks int
}

// gotChunk stops the time.
func (w *idleWatch) gotChunk() {
	w.timer.Stop()
	w.stopped = true
	w.chunks++
}

// awaitNode starts the time anew if a chunk has arrived. Otherwise the time runs on, so that tries
// without any data do not prolong the transfer.
func (w *idleWatch) awaitNode() {
	if w.stopped {
		w.stopped = false
		w.timer.Reset(transferIdleTimeout)
	}
}

// exportOnce makes one attempt at p. It uses a separate connection so that a slow reader delays no
// other request. final says that err comes from consume and not from a broken stream, so the export
// must not be retried.
func (c *Client) exportOnce(
	ctx context.Context,
	conns exportConns,
	p *peer,
	g wire.GroupID,
	idle *idleWatch,
	consume func(io.Reader) error,
) (final bool, err error) {
	// Reuse the idle connection to p, if there is one.
	bc := conns[p]
	delete(conns, p)
	if bc == nil {
		bc, err = c.connectDedicated(ctx, p)
		if err != nil {
			return false, err
		}
	}

	chunks := &chunkReader{ctx: ctx, conn: bc, idle: idle}
	detach := context.AfterFunc(ctx, bc.close)
	defer func() {
		// Keep the connection for the next export only if ctx has not closed it, and the node has
		// finished its reply.
		if detach() && chunks.last {
			conns[p] = bc
		} else {
			bc.close()
		}
	}()

	if err := bc.send(ctx, &protocol.Request{Kind: protocol.KindExport, ID: 1, Group: g}); err != nil {
		return false, err
	}
	err = consume(chunks)
	if err == nil {
		_, err = io.Copy(io.Discard, chunks) // consume may have stopped before the end
	} else if chunks.err == nil && !errors.Is(err, snapshotstream.ErrCorrupt) {
		// Neither the stream nor the snapshot is at fault, so the error is consume's own.
		return true, err
	}
	// If the stream failed, the error of consume is only a consequence.
	return false, cmp.Or(chunks.err, err)
}

// connectDedicated makes a new connection to p, which the client's other calls do not share.
func (c *Client) connectDedicated(ctx context.Context, p *peer) (*bareConn, error) {
	if p == nil {
		return nil, errors.New("no address to try")
	}
	c.hintFromEndpoints()
	bc, err := c.connect(ctx, p.addr)
	if err != nil {
		// Connect to the endpoints, so that hintFromEndpoints can help the next try.
		for _, addr := range c.endpoints {
			c.ensureDialing(c.peer(addr))
		}
		return nil, fmt.Errorf("connect to %s: %w", p.addr, err)
	}
	if err := c.checkNotShunned(p, bc); err != nil {
		bc.close()
		return nil, err
	}
	return bc, nil
}

// hintFromEndpoints helps when DNS fails. The cluster reports its nodes by host name, but the
// client's configured endpoints may be IP addresses. For each connected endpoint, hintFromEndpoints
// puts its IP address into the cache of names, under the host name of the node that answers there.
// An export can then reach that node without a lookup.
func (c *Client) hintFromEndpoints() {
	// A hint would lead confirmAddresses back to the endpoint, and so let a copy confirm itself.
	if !c.addressesConfirmed.Load() {
		return
	}
	for _, addr := range c.endpoints {
		if cn := c.peer(addr).connected(); cn != nil {
			c.dnsCache.Hint(c.routes.Load().addrs[cn.node], cn.qc.RemoteAddr().String())
		}
	}
}

// chunkReader reads a snapshot from a series of replies. If the reader is slow, QUIC's flow control
// holds the node back.
type chunkReader struct {
	ctx  context.Context // the context of this attempt
	conn *bareConn
	idle *idleWatch
	rest []byte // the unread part of the present chunk, in the connection's buffer
	last bool   // the node has sent its last reply
	err  error  // why the stream failed
}

// Read implements io.Reader.
func (r *chunkReader) Read(b []byte) (int, error) {
	for len(r.rest) == 0 && r.err == nil && !r.last {
		r.err = r.next()
	}
	if len(r.rest) == 0 {
		return 0, cmp.Or(r.err, io.EOF)
	}
	n := copy(b, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

// next waits for the next chunk.
func (r *chunkReader) next() error {
	r.idle.awaitNode()
	reply, err := r.conn.receive(r.ctx)
	switch {
	case err != nil:
		return err
	case reply.Kind == protocol.ReplyError:
		r.last = true
		return reply.Err
	case reply.Kind != protocol.ReplyExport:
		return errUnexpected
	}
	r.idle.gotChunk()
	r.rest = reply.Value
	r.last = !reply.More
	return nil
}
