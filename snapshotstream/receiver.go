package snapshotstream

import (
	"errors"
	"fmt"
	"io"

	"flotilla/internal/testutil/crashpoint"
	"flotilla/raft/wire"
)

// Receiver writes an incoming snapshot into a Store.
//
// A snapshot's body arrives in chunks, and may need several sessions if connections break. A
// Receiver serves one session. It writes the chunks to the part, a partial snapshot file in recv/.
// After each window, which is a run of chunks, it syncs the part. It then records in a second file,
// the checkpoint, how much of the part is durable. A later session resumes there.
//
// A group has at most one partial snapshot. Its staging (r.g.staged) holds the checkpoint, and the
// Receiver that owns the transfer. s.unstage deletes the part and its checkpoint. A snapshot that
// arrives corrupt twice in a row is quarantined, which means that the store refuses it for a while.
// The calls of crashpoint.Here mark places at which tests crash the process.
//
// A Receiver is not safe for concurrent use. But another call of Accept may take the transfer over
// at any time, and this Receiver then returns ErrTakenOver.
//
//	r, err := store.Accept(header)
//	for r.Offset() < header.BodyLength { err = r.Chunk(record) } // from r.Offset() on
//	header, err = r.Finish(trailer)
//	err = r.Close()                                              // always
type Receiver struct {
	s                    *Store
	g                    *group
	header               Header
	part, checkpointFile File
	written              uint64 // the offset in the body at which the next chunk goes
	widened              uint64 // the least size of a window, as set by Widen; else 0
}

// Header returns the header of the incoming snapshot.
func (r *Receiver) Header() Header { return r.header }

// Offset returns the offset in the body at which the next chunk begins.
func (r *Receiver) Offset() uint64 { return r.written }

// Window returns the number of bytes of the body between two checkpoints.
func (r *Receiver) Window() uint64 {
	size := uint64(r.header.ChunkSize)
	// Take a fixed fraction of the body, or more after Widen, but at most maxWindow. Then round
	// down to whole chunks, of which there is at least one.
	n := min(max(r.header.BodyLength/windowsPerBody, size, r.widened), maxWindow)
	return max(n-n%size, size)
}

// Widen doubles the window, up to its limit, for a disk on which checkpoints are costly. Call it
// only between two windows.
func (r *Receiver) Widen() { r.widened = 2 * r.Window() }

// Durable returns the offset in the body up to which the part is synced, or 0 if the transfer was
// taken over. After a crash the transfer resumes there or later.
func (r *Receiver) Durable() uint64 {
	r.g.mu.Lock()
	defer r.g.mu.Unlock()
	if st := r.g.staged; st != nil && st.owner == r {
		return st.checkpoint.offset
	}
	return 0
}

// Chunk verifies and writes the next chunk. record is the chunk as it was sent: a prefix of
// ChunkLead bytes, and then the data. After each Window, Chunk syncs the part and advances the
// checkpoint.
//
// It returns these errors, besides those of the file system:
//   - A *CorruptError for the first corrupt transfer of the snapshot, and a *QuarantinedError for
//     the second.
//   - ErrTakenOver.
//   - A *fileutil.LowSpaceError if the rest of the snapshot does not fit on the disk.
//
// Call Close after an error. Earlier chunks are kept, except after a quarantine or a failed sync.
func (r *Receiver) Chunk(record []byte) error {
	return r.do("chunk", func(st *staging) error {
		if r.written == r.header.BodyLength {
			return r.recordCorruption(corrupt("chunk", r.written, ErrTrailing))
		}
		if len(record) != ChunkLead+r.header.ChunkAt(r.written) {
			return r.recordCorruption(corrupt("chunk", r.written, ErrLength))
		}
		if err := checkChunk(record, r.written); err != nil {
			return r.recordCorruption(err)
		}

		// header.at converts an offset in the body to an offset in the file.
		if _, err := r.part.WriteAt(record, r.header.at(r.written)); err != nil {
			return err
		}
		r.written += uint64(len(record) - ChunkLead)
		// No checkpoint is due before the window is full or the body is complete.
		if r.written-st.checkpoint.offset < r.Window() && r.written < r.header.BodyLength {
			crashpoint.Here(crashpoint.ReceiveChunk)
			return nil
		}

		// Check that the rest of the file still fits on the disk.
		err := r.s.checkSpace(r.header.FileSize()-r.header.at(r.written), r.header.BodyLength)
		if err != nil {
			return err
		}
		return r.advance(st)
	})
}

// advance moves the checkpoint to the end of what was written. If that fails, it deletes the part:
// a failed sync may drop bytes that reads still return from the cache, so even earlier checkpoints
// cannot be trusted.
func (r *Receiver) advance(st *staging) error {
	if err := r.saveCheckpoint(st, receiving); err != nil {
		return errors.Join(err, r.s.unstage(r.g))
	}
	crashpoint.Here(crashpoint.ReceiveMarked)
	return nil
}

// Finish writes the trailer, verifies the whole file, and adds it to the Store. If it returns nil,
// the Store holds the snapshot durably.
//
// Besides the errors of Chunk, it returns ErrIncomplete if chunks are missing, ErrHeld if the store
// has this snapshot already, and ErrOvertaken if it has a newer one.
//
// Once the file is verified, the checkpoint is marked as sealed. After a crash before that, the
// transfer resumes at the checkpoint. After a later crash, the next start completes the remaining
// steps. DESIGN.md lists them.
func (r *Receiver) Finish(trailer []byte) (Header, error) {
	return r.FinishPaced(trailer, func(int) {})
}

// FinishPaced is like Finish, but calls onRead with the size of each read that the verification
// makes. onRead may sleep to slow the verification down.
func (r *Receiver) FinishPaced(trailer []byte, onRead func(bytes int)) (Header, error) {
	var part File
	err := r.do("end", func(*staging) error {
		if r.written != r.header.BodyLength {
			return ErrIncomplete
		}
		if _, err := parseTrailer(trailer, &r.header); err != nil {
			return r.recordCorruption(err)
		}
		part = r.part
		_, err := part.WriteAt(trailer, r.header.at(r.written))
		return err
	})
	if err != nil {
		return Header{}, err
	}

	// Verifying takes long, so it runs without the group's lock. If another session takes over
	// meanwhile, do returns ErrTakenOver below.
	verifyErr := verify(pacedReader{from: fromDisk(part, &r.header), onRead: onRead}, &r.header)
	err = r.do("install", func(st *staging) error {
		if verifyErr != nil {
			return r.fail(st, verifyErr)
		}
		crashpoint.Here(crashpoint.ReceiveVerified)
		if err := r.g.checkIsNewer(&r.header.State); err != nil {
			return errors.Join(err, r.s.unstage(r.g))
		}
		return r.install(st)
	})
	if err != nil {
		return Header{}, err
	}
	return r.header, nil
}

// pacedReader calls onRead with the size of each read.
type pacedReader struct {
	from   io.Reader
	onRead func(bytes int)
}

// Read implements io.Reader.
func (f pacedReader) Read(p []byte) (int, error) {
	n, err := f.from.Read(p)
	f.onRead(n)
	return n, err
}

// install seals the checkpoint of a verified part, and renames the part to a snapshot of the store.
// The caller holds the group's lock.
func (r *Receiver) install(st *staging) error {
	if err := r.saveCheckpoint(st, sealed); err != nil {
		return errors.Join(err, r.s.unstage(r.g))
	}
	crashpoint.Here(crashpoint.ReceiveSealed)
	if err := r.s.makeGroupDir(r.g.id); err != nil {
		return err
	}

	err := publish(r.s.files, r.s.paths.staged(&r.header, partSuffix), r.s.paths.file(&r.header, snapSuffix))
	if err != nil {
		return err
	}

	crashpoint.Here(crashpoint.ReceiveHeld)
	r.g.staged = nil
	r.closeFiles()
	// If this fails, the next start removes the stray checkpoint.
	_ = removeIfExists(r.s.files, r.s.paths.staged(&r.header, checkpointSuffix))
	r.g.clearCorruptions(&r.header)
	r.s.addSnapshot(r.g, r.header)
	return nil
}

// fail handles a part whose verification has failed. Every chunk was intact on arrival, so a bad
// chunk was damaged by this node's disk, and the transfer resumes at that chunk. Other damage
// cannot be located, so the part is deleted.
func (r *Receiver) fail(st *staging, verifyErr error) error {
	if !errors.Is(verifyErr, ErrCorrupt) {
		return verifyErr
	}
	err := r.recordCorruption(verifyErr)
	damage, ok := errors.AsType[*CorruptError](verifyErr)
	// Go back to the damaged chunk, unless a quarantine has just deleted the part.
	if ok && damage.What == "chunk" && r.header.Boundary(damage.Offset) && r.g.staged == st {
		r.written = damage.Offset
		return errors.Join(err, r.advance(st))
	}
	return errors.Join(err, r.s.unstage(r.g))
}

// recordCorruption counts a corrupt transfer of the snapshot, and returns the error for the caller.
// The second one in a row quarantines the snapshot, and deletes the part.
func (r *Receiver) recordCorruption(cause error) error {
	if r.g.addCorruption(&r.header, cause) <= corruptionsAllowed {
		return cause
	}
	return errors.Join(&QuarantinedError{Header: r.header, Err: cause}, r.s.unstage(r.g))
}

// Close ends the session. It makes the received chunks durable, so that a later session can resume.
// Close is idempotent.
func (r *Receiver) Close() error {
	err := r.do("close", func(st *staging) error {
		if r.written == st.checkpoint.offset {
			return nil
		}
		return r.advance(st)
	})
	r.g.mu.Lock()
	defer r.g.mu.Unlock()
	if st := r.g.staged; st != nil && st.owner == r {
		st.owner = nil
	}
	r.closeFiles()
	if errors.Is(err, ErrTakenOver) {
		return nil
	}
	return err
}

// do runs f under the group's lock, and passes it the group's staging: the shared record of the
// part, its checkpoint and the session that owns it. If this session no longer owns the transfer,
// do returns ErrTakenOver instead. what names the step in the error.
func (r *Receiver) do(what string, f func(*staging) error) error {
	r.g.mu.Lock()
	defer r.g.mu.Unlock()
	st := r.g.staged
	err := ErrTakenOver
	if st != nil && st.owner == r {
		err = f(st)
	}
	if err != nil {
		return fmt.Errorf("%s at byte %d of snapshot %s of group %d: %w",
			what, r.written, r.header.ID, r.header.Group, err)
	}
	return nil
}

// closeFiles closes both files. It ignores errors, because only synced bytes count. The caller
// holds the group's lock.
func (r *Receiver) closeFiles() {
	for _, f := range []File{r.part, r.checkpointFile} {
		if f != nil {
			_ = f.Close()
		}
	}
	r.part, r.checkpointFile = nil, nil
}

// Staged returns the header of the group's partly received snapshot, and how many bytes of its body
// are durable.
func (s *Store) Staged(id wire.GroupID) (h Header, durable uint64, ok bool) {
	g := s.group(id)
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.staged == nil {
		return Header{}, 0, false
	}
	return g.staged.header, g.staged.checkpoint.offset, true
}
