package server

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/cluster/catalogsync"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// export streams the group's snapshot as fast as the client reads, so that each side holds only a
// few chunks. An export takes two slots: the only one of its connection, and one of the node's
// limits.exports. The last chunk is returned instead of sent, so that both slots are free by the
// time the client gets it and asks for the next snapshot.
func (t *task) export() (protocol.Reply, *wire.Error) {
	c := t.conn
	if !c.exporting.CompareAndSwap(false, true) {
		return protocol.Reply{}, &wire.Error{
			Code:   wire.CodeOverloaded,
			Group:  t.group,
			Detail: "another snapshot is being sent on this connection",
		}
	}
	defer c.exporting.Store(false)
	if !c.server.exports.TryAcquire(1) {
		return protocol.Reply{}, &wire.Error{
			Code:   wire.CodeOverloaded,
			Group:  t.group,
			Detail: "this node is busy with other snapshots for clients",
		}
	}
	defer c.server.exports.Release(1)

	out, stop := t.startChunks()
	defer stop()
	ctx := out.ctx
	if t.group == ops.NewestReachableCatalog {
		// This id is no real group. It asks for group 0 even if that has no leader: the newest
		// catalog that the node can reach will do, or its own if it reaches no peer.
		ctx = catalogsync.EvenAlone(ctx)
		t.group = wire.MetadataGroup
	}

	err := c.server.host.Export(ctx, t.group, out)
	if err == nil {
		err = out.awaitBufferSpace()
	}
	if err != nil {
		return protocol.Reply{}, withCauseAsDetail(queryError(t.group, err))
	}
	return protocol.Reply{Kind: protocol.ReplyExport, Value: out.buf}, nil
}

// startChunks returns the writer of t's chunks. The writer sends keep-alives until stop is called,
// which also cancels the writer's context.
func (t *task) startChunks() (out *chunkWriter, stop func()) {
	ctx, cancel := context.WithCancel(t.conn.ctx)
	out = &chunkWriter{ctx: ctx, c: t.conn, id: t.id}
	var keepAlives sync.WaitGroup
	keepAlives.Go(out.keepAlive)
	return out, func() {
		cancel()
		keepAlives.Wait()
	}
}

// chunkWriter is an io.Writer whose bytes reach the client as replies. One goroutine writes;
// keepAlive runs beside it.
type chunkWriter struct {
	ctx context.Context // ends with the export
	c   *clientConn
	id  uint64
	buf []byte
	// sent is set when a chunk is sent, which makes the next keep-alive unnecessary.
	sent atomic.Bool
}

// Write implements io.Writer. It blocks while the client does not read what was written before.
func (w *chunkWriter) Write(b []byte) (n int, err error) {
	for len(b) > 0 && err == nil {
		k := min(len(b), protocol.MaxPieceBytes-len(w.buf))
		w.buf = append(w.buf, b[:k]...)
		n, b = n+k, b[k:]
		if len(w.buf) == protocol.MaxPieceBytes {
			err = w.push()
		}
	}
	return n, err
}

// awaitBufferSpace waits until the client has read enough of the earlier chunks.
func (w *chunkWriter) awaitBufferSpace() error {
	if err := w.c.out.Below(w.ctx, w.c.server.limits.exportBytes); err != nil {
		return &wire.Error{Code: wire.CodeStopped, Cause: err}
	}
	return nil
}

// push sends what has been written, as a chunk that is not the last reply.
func (w *chunkWriter) push() error {
	if err := w.awaitBufferSpace(); err != nil {
		return err
	}
	err := w.c.out.Reply(&protocol.Reply{
		Kind:  protocol.ReplyExport,
		ID:    w.id,
		More:  true,
		Value: w.buf,
	})
	w.buf = w.buf[:0]
	w.sent.Store(true)
	if err != nil && !errors.Is(err, protocol.ErrWriterClosed) {
		return fmt.Errorf("send a piece of a snapshot: %w", err)
	}
	return err
}

// keepAlive sends an empty chunk in each interval without data. This keeps the client waiting while
// the snapshot is being made or the disk is busy.
func (w *chunkWriter) keepAlive() {
	for syncutil.Sleep(w.ctx, w.c.server.limits.exportKeepAlive) == nil {
		if !w.sent.Swap(false) && w.awaitBufferSpace() == nil {
			// On failure, reply closes the connection.
			_ = w.c.reply(&protocol.Reply{Kind: protocol.ReplyExport, ID: w.id, More: true})
		}
	}
}
