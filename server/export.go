package server

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// export serves a client's request t for a snapshot of a group. It sends the snapshot as a series
// of replies, called chunks, as fast as the client reads them. So each side holds only a few chunks
// in memory.
//
// A connection may run one export at a time, and the node limits.exports of them. The last chunk is
// returned for the caller to send. So this export has stopped counting against both limits by the
// time the client gets that chunk and asks for the next snapshot.
func (t *task) export() (protocol.Reply, *wire.Error) {
	c := t.conn
	if !c.transferring.CompareAndSwap(false, true) {
		return protocol.Reply{}, &wire.Error{
			Code:   wire.CodeOverloaded,
			Group:  t.group,
			Detail: "another snapshot is being sent on this connection",
		}
	}
	defer c.transferring.Store(false)
	if !c.server.exports.TryAcquire(1) {
		return protocol.Reply{}, busyWithExports(t.group)
	}
	defer c.server.exports.Release(1)

	out, stop := t.startChunks()
	defer stop()
	ctx := out.ctx
	if t.group == ops.NewestReachableCatalog {
		// This id is no real group. It asks for a snapshot of group 0, the catalog, that succeeds
		// even if group 0 has no leader. EvenAlone makes the node export the newest catalog that it
		// can reach, or its own if it reaches no peer.
		ctx = catalogsync.WithMode(ctx, catalogsync.EvenAlone)
		t.group = wire.MetadataGroup
	}

	limited := &exportWriter{out: out, group: t.group}
	defer limited.endTurn()
	out.awaitReader = limited.awaitReader
	err := c.server.host.Export(ctx, t.group, limited)
	limited.endTurn()
	if err == nil {
		err = out.awaitBufferSpace()
	}
	if err != nil {
		return protocol.Reply{}, withCauseAsDetail(queryError(t.group, err))
	}
	return protocol.Reply{Kind: protocol.ReplyExport, Value: out.buf}, nil
}

func busyWithExports(group wire.GroupID) *wire.Error {
	return &wire.Error{
		Code:   wire.CodeOverloaded,
		Group:  group,
		Detail: "this node is busy with other snapshots for clients",
	}
}

// maxExportTurnWait ends an export's wait for its turn before the first keep-alive is due.
const maxExportTurnWait = 500 * time.Millisecond

// exportWriter passes a snapshot on to out, once it has one of the node's limits.exportTurns.
type exportWriter struct {
	out     *chunkWriter
	group   wire.GroupID
	hasTurn bool
}

// AwaitExportTurn waits for a turn, unless w has one. flotilla.Group.Export calls it after it has
// heard from the group's quorum, and before it makes the snapshot.
func (w *exportWriter) AwaitExportTurn() error {
	if w.hasTurn {
		return nil
	}
	// The wait is short, because keep-alives would hold the client for ever behind exports that
	// hang. After a refusal it can ask again, ask another node, or give up.
	server := w.out.c.server
	ctx, cancel := context.WithTimeout(w.out.ctx, maxExportTurnWait)
	defer cancel()
	if err := server.exportTurns.Acquire(ctx, 1); err != nil {
		if w.out.ctx.Err() == nil {
			return busyWithExports(w.group)
		}
		return &wire.Error{Code: wire.CodeStopped, Cause: err}
	}
	w.hasTurn = true
	return nil
}

// Write implements io.Writer. It takes the turn for a Host that has not asked for it.
func (w *exportWriter) Write(b []byte) (int, error) {
	if err := w.AwaitExportTurn(); err != nil {
		return 0, err
	}
	return w.out.Write(b)
}

// awaitReader waits until the client has made room for a chunk. If the client pauses, other exports
// get the turn meanwhile.
func (w *exportWriter) awaitReader() error {
	c := w.out.c
	limits := &c.server.limits
	if c.out.Backlog() < limits.exportBytes {
		return nil
	}
	ctx, cancel := context.WithTimeout(w.out.ctx, limits.writeTimeout)
	defer cancel()
	if c.out.Below(ctx, limits.exportBytes) == nil {
		return nil
	}

	w.endTurn()
	if err := w.out.awaitBufferSpace(); err != nil {
		return err
	}
	// This wait has no limit, because a refusal would throw away what the client has got.
	if err := c.server.exportTurns.Acquire(w.out.ctx, 1); err != nil {
		return &wire.Error{Code: wire.CodeStopped, Cause: err}
	}
	w.hasTurn = true
	return nil
}

func (w *exportWriter) endTurn() {
	if w.hasTurn {
		w.hasTurn = false
		w.out.c.server.exportTurns.Release(1)
	}
}

// startChunks returns the writer that sends the chunks of t's answer. It also sends keep-alives
// until stop is called, which cancels the writer's context.
func (t *task) startChunks() (out *chunkWriter, stop func()) {
	ctx, cancel := context.WithCancel(t.conn.ctx)
	out = &chunkWriter{ctx: ctx, c: t.conn, id: t.id}
	out.awaitReader = out.awaitBufferSpace
	t.conn.getsFiles.Store(true)
	var keepAlives sync.WaitGroup
	keepAlives.Go(out.keepAlive)
	return out, func() {
		cancel()
		keepAlives.Wait()
	}
}

// chunkWriter is an io.Writer that collects bytes in buf, and sends each full chunk to the client,
// as a reply to the request id. One goroutine writes, and keepAlive runs in another.
type chunkWriter struct {
	ctx context.Context // ends with the export
	c   *clientConn
	id  uint64
	buf []byte
	// awaitReader is how the writing goroutine waits for room for a chunk.
	awaitReader func() error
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

// awaitBufferSpace waits until the connection's output queue holds less than limits.exportBytes,
// because the client has read the earlier chunks.
func (w *chunkWriter) awaitBufferSpace() error {
	if err := w.c.out.Below(w.ctx, w.c.server.limits.exportBytes); err != nil {
		return &wire.Error{Code: wire.CodeStopped, Cause: err}
	}
	return nil
}

// push sends buf as one chunk, marked to say that more will follow.
func (w *chunkWriter) push() error {
	if err := w.awaitReader(); err != nil {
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
			// The error can be ignored, because reply closes the connection if it fails.
			_ = w.c.reply(&protocol.Reply{Kind: protocol.ReplyExport, ID: w.id, More: true})
		}
	}
}
