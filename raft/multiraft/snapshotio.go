package multiraft

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"sync"

	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// This file guards the two calls that move a state into a state machine or out of it. Restore loads
// a snapshot into the machine. Frozen.WriteTo writes a state that the machine has frozen to the
// snapshot store. Applications implement both, and a mistake there loses data without an error:
// Restore may stop reading too early, and WriteTo may ignore a failed write or forget to flush. So
// the engine wraps the reader (restoreReader) and the writer (snapshotWriter). After each call it
// compares the call's result with what has passed through the wrapper.
//
// A machineCall is the engine's record of a running call into a machine. It times the call, so that
// a machine that is stuck can be detected. The wrappers pause that clock while they wait for
// the store.

// RestoreNote is a node's durable record of the last Restore of a machine that keeps its state on
// disk. Such a machine stores the index of its state, but not the term.
//
// The note matters after a crash between the Restore and the next step, which resets the log to
// begin after the snapshot. The log may then still have entries of another term up to that index,
// which are not those that the state was built from. If the snapshot is lost too, only the note's
// term reveals that.
type RestoreNote struct {
	Index wire.Index
	Term  wire.Term
	// Partial says that Restore claimed success without having read the whole state.
	Partial bool
}

// recordRestore has Config.NoteRestore store n, if m keeps its state on disk. Such a machine is
// recognized by its method Applied.
func (e *Engine) recordRestore(m Snapshotter, id wire.GroupID, n RestoreNote) error {
	if _, durable := m.(interface{ Applied() wire.Index }); !durable || e.cfg.NoteRestore == nil {
		return nil
	}
	if err := e.cfg.NoteRestore(id, n); err != nil {
		return fmt.Errorf("note the restore at %d: %w", n.Index, err)
	}
	return nil
}

// restoreError means that a machine has failed in Restore, and that its state is undefined.
type restoreError struct{ cause error }

// Error returns the cause.
func (e *restoreError) Error() string {
	return fmt.Sprintf("restore the state machine: %v", e.cause)
}

// Unwrap returns the cause.
func (e *restoreError) Unwrap() error { return e.cause }

// load restores the machine m from the stored snapshot s. onChunk is called with the size of each
// chunk that was read. If it returns an error, the reading ends.
//
// The error that load returns says whether the machine can still be used. It is a *restoreError,
// which means that the machine's state is undefined, in these cases:
//
//   - Restore has panicked, or has ended its goroutine.
//   - Restore has returned nil without reading the whole state.
//   - Restore has returned an error of its own, and the snapshot is intact.
//
// Other errors leave the machine unchanged: those of the store and of onChunk, wire.ErrNoSpace, and
// a stop of the engine.
func (e *Engine) load(m Snapshotter, id wire.GroupID, s *wire.Snapshot, onChunk func(bytes int) error) error {
	attempt := restoreAttempt{e: e, machine: m, id: id, snapshot: s, onChunk: onChunk}
	err := e.cfg.Snapshots.Load(id, s.Index, attempt.run)
	if attempt.blame == nil {
		return err
	}
	// A machine that has returned an ordinary error was right to do so if the store has then found
	// the snapshot damaged.
	if !attempt.interrupted && errors.Is(err, snapshotstream.ErrCorrupt) {
		return err
	}
	return attempt.blame
}

// restoreAttempt is one call of a machine's Restore, with what load must know of its outcome.
type restoreAttempt struct {
	e        *Engine
	machine  Snapshotter
	id       wire.GroupID
	snapshot *wire.Snapshot
	onChunk  func(bytes int) error

	// blame is a *restoreError if the machine seems to be at fault, and otherwise nil.
	blame error
	// interrupted says that Restore has panicked or has kept only a part of the state. The
	// machine's state is then undefined, even if a damaged snapshot was the cause.
	interrupted bool
}

// run has the machine restore the state in r, and records the outcome. Its error is for the store.
func (a *restoreAttempt) run(r io.Reader) error {
	reader := &restoreReader{from: r, e: a.e, onChunk: a.onChunk}
	err := a.e.callIsolated(a.id, "Restore", func(c *machineCall) error {
		reader.call = c
		return a.machine.Restore(a.snapshot.Index, reader)
	})
	reader.close()

	// callIsolated turns a panic or a runtime.Goexit into an error that Aborted recognizes.
	a.interrupted = guard.Aborted(err)
	if err == nil {
		err = a.checkComplete(reader)
	}

	// reader.err tells a failure of the stream from one of the machine.
	streamFailed := reader.err != nil
	machineFailed := err != nil && !streamFailed && !errors.Is(err, wire.ErrNoSpace)
	switch {
	case a.interrupted || machineFailed:
		a.blame = &restoreError{cause: err}
	case streamFailed && !errors.Is(err, reader.err):
		// The machine has returned another error in place of the stream's. Add the stream's error,
		// because the store must learn of damage.
		err = fmt.Errorf("%w: %w", err, reader.err)
	}
	return err
}

// checkComplete fails if Restore has returned nil without reading the whole state. It records that
// durably, so that a later start does not trust the machine's state.
func (a *restoreAttempt) checkComplete(reader *restoreReader) error {
	err := reader.checkEnd()
	if err == nil {
		return nil
	}
	a.interrupted = true
	note := RestoreNote{Index: a.snapshot.Index, Term: a.snapshot.Term, Partial: true}
	return errors.Join(err, a.e.recordRestore(a.machine, a.id, note))
}

// errUsedAfterReturn is the error of a read or write that comes after the machine's call has
// returned.
var errUsedAfterReturn = errors.New("the state machine uses a snapshot after its Restore or WriteTo has returned")

// restoreReader is the reader that Restore gets. It fails when the engine stops, and remembers how
// far it was read and why it ended early. That is how load finds a Restore that claims success
// without having read the whole state.
type restoreReader struct {
	from    io.Reader
	e       *Engine
	onChunk func(bytes int) error
	call    *machineCall

	mu     sync.Mutex // Restore may have left a goroutine behind that still reads
	closed bool
	bytes  int64
	last   int // the size of the last chunk
	eof    bool
	err    error
}

// Read implements io.Reader.
func (r *restoreReader) Read(p []byte) (n int, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.closed:
		return 0, errUsedAfterReturn
	case r.eof:
		return 0, io.EOF
	case r.err != nil:
		return 0, r.err
	}

	// Time spent in the store must not make the machine's call count as stuck.
	r.call.pause()
	defer r.call.resume()
	// Pass the size of the previous chunk to onChunk. Read on only if the engine still runs and
	// onChunk returns nil.
	err = cmp.Or(r.e.stopReason(nil), r.onChunk(r.last))
	if err == nil {
		n, err = r.from.Read(p)
	}

	r.last = n
	r.bytes += int64(n)
	r.eof = err == io.EOF
	if !r.eof {
		r.err = err
	}
	return n, err
}

// close ends the machine's access. From then on the fields need no lock.
func (r *restoreReader) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
}

// checkEnd is called after Restore has returned nil. It returns an error unless the machine has
// read the whole state, and the store has verified it.
func (r *restoreReader) checkEnd() error {
	if r.eof {
		return nil
	}
	if r.err != nil {
		return fmt.Errorf("the state machine's Restore returned nil although a read had failed after %d bytes: it must return that error: %w",
			r.bytes, r.err)
	}
	if err := CheckConsumed(r.from); err != nil {
		return fmt.Errorf("after %d bytes of the snapshot: %w", r.bytes, err)
	}
	return nil
}

// CheckConsumed returns an error if a Restore that has returned nil has left some of state unread.
// It is called when Restore has not read up to io.EOF, which is no mistake if a decoder knows where
// its value ends. One line feed may be left too, because JSON's encoder appends one that its
// decoder does not read.
func CheckConsumed(state io.Reader) error {
	// Two bytes are enough to tell a single line feed from anything longer.
	rest, err := io.ReadAll(io.LimitReader(state, 2))
	if err == nil && len(rest) > 0 && string(rest) != "\n" {
		return errors.New("the state machine's Restore returned nil before the end of the state: it must read until io.EOF")
	}
	return err
}

var errNotFrozen = errors.New("the state machine's Freeze returned neither a state nor an error")

// snapshotWriter is the writer that Frozen.WriteTo gets. It passes the bytes on to the snapshot
// store, and counts them. A write fails if the engine has stopped or the replica g is out of
// service. After one write has failed, all later ones fail too.
type snapshotWriter struct {
	to   io.Writer
	g    *group
	call *machineCall

	mu    sync.Mutex // WriteTo may have left a goroutine behind that still writes
	bytes int64
	err   error
}

// Write implements io.Writer. It writes p in chunks, and checks for a stop before each. The store
// limits its rate, so one large write could delay a stop for long.
func (w *snapshotWriter) Write(p []byte) (n int, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	// Time spent in the store must not make the machine's call count as stuck.
	w.call.pause()
	defer w.call.resume()
	for len(p) > 0 && w.err == nil {
		w.err = w.g.e.stopReason(w.g)
		if w.err == nil {
			var written int
			written, w.err = w.to.Write(p[:min(len(p), saveChunkBytes)])
			n, p = n+written, p[written:]
		}
	}
	w.bytes += int64(n)
	return n, w.err
}

// bufioBytes is the size of the chunks in which a bufio.Writer passes small writes on.
const bufioBytes = 4096

// finish ends the machine's access to the writer. reported and err are what WriteTo has returned.
// finish returns err if that is not nil. It also returns an error if WriteTo has ignored a failed
// write, or seems not to have flushed a bufio.Writer.
func (w *snapshotWriter) finish(reported int64, err error) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	failed := w.err
	w.err = errUsedAfterReturn
	switch {
	case err != nil:
		return err
	case failed != nil:
		return fmt.Errorf("the state machine's Frozen.WriteTo returned nil although a write had failed: it must return that error: %w",
			failed)
	case looksUnflushed(reported, w.bytes):
		return fmt.Errorf("the state machine's Frozen.WriteTo counted %d bytes and wrote %d: it must flush its buffer before it returns",
			reported, w.bytes)
	}
	return nil
}

// looksUnflushed reports whether the bytes that WriteTo has counted and those that have arrived
// point to a bufio.Writer that was not flushed. Any other wrong count is tolerated, because a
// machine that compresses often counts the bytes that went into the compressor.
func looksUnflushed(counted, arrived int64) bool {
	onlyWholeBuffers := arrived%bufioBytes == 0
	if counted <= arrived || !onlyWholeBuffers {
		return false
	}
	return arrived == 0 || counted-arrived <= bufioBytes
}
