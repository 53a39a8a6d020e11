package snapshotstream

import (
	"errors"
	"fmt"
	"io"

	"flotilla/internal/sys/crashpoint"
	"flotilla/raft/wire"
)

// Receiver writes an incoming snapshot into a Store.
//
// A snapshot's body arrives in chunks. A Receiver serves one attempt to transfer it, a session, and
// writes the chunks to a .part file in recv/ (the part). Every Window bytes it syncs the part, and
// records the offset in a checkpoint file. If the connection breaks, a later session resumes at
// that offset.
//
// What outlives the session is in the group's partialSnapshot (staging.go), of which there is at
// most one.
//
// A Receiver is not safe for concurrent use. But another call of Accept may take the transfer over
// at any time, and this Receiver then returns ErrTakenOver.
//
//	r, err := store.Accept(header)
//	for r.Offset() < header.BodyLength { err = r.Chunk(record) } // from r.Offset() on
//	header, err = r.Finish(trailer)
//	err = r.Close()                                              // always
type Receiver struct {
	store                *Store
	group                *group
	header               Header
	part, checkpointFile File
	written              uint64 // the offset in the body at which the next chunk goes
	minWindow            uint64 // the least size of a window, as set by Widen; else 0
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
	n := min(max(r.header.BodyLength/windowsPerBody, size, r.minWindow), maxWindow)
	return max(n-n%size, size)
}

// Widen doubles the window, up to its limit, for a disk on which checkpoints are costly. Call it
// only between two windows.
func (r *Receiver) Widen() { r.minWindow = 2 * r.Window() }

// Durable returns the offset in the body up to which the part is synced, or 0 if the transfer was
// taken over. After a crash the transfer resumes there or later.
func (r *Receiver) Durable() uint64 {
	r.group.mu.Lock()
	defer r.group.mu.Unlock()
	if st := r.group.partial; st != nil && st.owner == r {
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
	return r.asOwner("chunk", func(st *partialSnapshot) error {
		if r.written == r.header.BodyLength {
			return r.recordCorruption(corrupt("chunk", r.written, ErrTrailing))
		}
		if len(record) != ChunkLead+r.header.ChunkAt(r.written) {
			return r.recordCorruption(corrupt("chunk", r.written, ErrLength))
		}
		if err := checkChunk(record, r.written); err != nil {
			return r.recordCorruption(err)
		}

		if _, err := r.part.WriteAt(record, r.header.filePosition(r.written)); err != nil {
			return err
		}
		r.written += uint64(len(record) - ChunkLead)
		windowFull := r.written-st.checkpoint.offset >= r.Window()
		bodyComplete := r.written >= r.header.BodyLength
		if !windowFull && !bodyComplete {
			// No checkpoint is due yet.
			crashpoint.Here(crashpoint.ReceiveChunk)
			return nil
		}

		// Check that the rest of the file still fits on the disk.
		err := r.store.checkSpace(r.header.FileSize()-r.header.filePosition(r.written), r.header.BodyLength)
		if err != nil {
			return err
		}
		return r.checkpointOrDelete(st)
	})
}

// checkpointOrDelete moves the checkpoint to the end of what was written. If that fails, it deletes
// the part: a failed sync may drop bytes that reads still return from the cache, so even earlier
// checkpoints cannot be trusted.
func (r *Receiver) checkpointOrDelete(st *partialSnapshot) error {
	if err := r.saveCheckpoint(st, receiving); err != nil {
		return errors.Join(err, r.store.deletePartial(r.group))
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
	err := r.asOwner("end", func(*partialSnapshot) error {
		if r.written != r.header.BodyLength {
			return ErrIncomplete
		}
		if _, err := parseTrailer(trailer, &r.header); err != nil {
			return r.recordCorruption(err)
		}
		part = r.part
		_, err := part.WriteAt(trailer, r.header.filePosition(r.written))
		return err
	})
	if err != nil {
		return Header{}, err
	}

	// Verifying takes long, so it runs without the group's lock. If another session takes over
	// meanwhile, asOwner returns ErrTakenOver below.
	verifyErr := verify(pacedReader{from: fromDisk(part, &r.header), onRead: onRead}, &r.header)
	err = r.asOwner("install", func(st *partialSnapshot) error {
		if verifyErr != nil {
			return r.rewindOrDelete(st, verifyErr)
		}
		crashpoint.Here(crashpoint.ReceiveVerified)
		if err := r.group.checkIsNewer(&r.header.State); err != nil {
			return errors.Join(err, r.store.deletePartial(r.group))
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
func (r *Receiver) install(st *partialSnapshot) error {
	if err := r.saveCheckpoint(st, sealed); err != nil {
		return errors.Join(err, r.store.deletePartial(r.group))
	}
	crashpoint.Here(crashpoint.ReceiveSealed)
	if err := r.store.makeGroupDir(r.group.id); err != nil {
		return err
	}

	err := publish(r.store.files,
		r.store.paths.partial(&r.header, partSuffix), r.store.paths.file(&r.header, snapSuffix))
	if err != nil {
		return err
	}

	crashpoint.Here(crashpoint.ReceiveHeld)
	r.group.partial = nil
	r.closeFiles()
	// If this fails, the next start removes the stray checkpoint.
	_ = removeIfExists(r.store.files, r.store.paths.partial(&r.header, checkpointSuffix))
	r.group.clearCorruptions(&r.header)
	r.store.addSnapshot(r.group, r.header)
	return nil
}

// rewindOrDelete handles a part whose verification has failed. Every chunk was intact on arrival,
// so a bad chunk was damaged by this node's disk, and the transfer resumes at that chunk. Other
// damage cannot be located, so the part is deleted.
func (r *Receiver) rewindOrDelete(st *partialSnapshot, verifyErr error) error {
	if !errors.Is(verifyErr, ErrCorrupt) {
		return verifyErr
	}
	err := r.recordCorruption(verifyErr)
	damage, ok := errors.AsType[*CorruptError](verifyErr)
	inOneChunk := ok && damage.What == "chunk" && r.header.Boundary(damage.Offset)
	partExists := r.group.partial == st // a quarantine may have just deleted it
	if inOneChunk && partExists {
		r.written = damage.Offset
		return errors.Join(err, r.checkpointOrDelete(st))
	}
	return errors.Join(err, r.store.deletePartial(r.group))
}

// recordCorruption counts a corrupt transfer of the snapshot, and returns the error for the caller.
// The second one in a row deletes the part and quarantines the snapshot, so that the store refuses
// it for a while (checkQuarantine).
func (r *Receiver) recordCorruption(cause error) error {
	if r.group.addCorruption(&r.header, cause) <= corruptionsAllowed {
		return cause
	}
	return errors.Join(&QuarantinedError{Header: r.header, Err: cause}, r.store.deletePartial(r.group))
}

// Close ends the session. It makes the received chunks durable, so that a later session can resume.
// Close is idempotent.
func (r *Receiver) Close() error {
	err := r.asOwner("close", func(st *partialSnapshot) error {
		if r.written == st.checkpoint.offset {
			return nil
		}
		return r.checkpointOrDelete(st)
	})
	r.group.mu.Lock()
	defer r.group.mu.Unlock()
	if st := r.group.partial; st != nil && st.owner == r {
		st.owner = nil
	}
	r.closeFiles()
	if errors.Is(err, ErrTakenOver) {
		return nil
	}
	return err
}

// asOwner calls f with the group's partial snapshot, under the group's lock. If this session no
// longer owns the transfer, asOwner returns ErrTakenOver instead. what names the step in the error.
func (r *Receiver) asOwner(what string, f func(*partialSnapshot) error) error {
	r.group.mu.Lock()
	defer r.group.mu.Unlock()
	st := r.group.partial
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
	if g.partial == nil {
		return Header{}, 0, false
	}
	return g.partial.header, g.partial.checkpoint.offset, true
}
