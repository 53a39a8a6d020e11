package snapshotstream

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"

	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/util/assert"
)

// partialSnapshot is a group's partly received snapshot. It outlives restarts, so that a broken
// transfer can resume. The group's lock guards it.
//
// For example, a connection breaks after 3 GiB of a 4 GiB snapshot. The next attempt (a session, of
// the type Receiver) then needs only the last GiB. That takes two files in the directory recv/:
//   - The part has the snapshot's header and the chunks so far.
//   - The checkpoint records up to which offset of the body the part is durable. checkpoint.go has
//     its format.
//
// A new session resumes at the checkpoint. If the previous session may have ended abruptly, the new
// one first reads the chunks around the checkpoint, to find where the intact ones really end.
type partialSnapshot struct {
	header     Header
	checkpoint checkpoint
	// fromEarlierProcess says that the checkpoint was found on disk at the start. The next session
	// must then read the chunks near the checkpoint again.
	fromEarlierProcess bool
	// owner is the session that is receiving, or nil. An earlier session that is still open gets
	// ErrTakenOver from its next call.
	owner *Receiver
}

// Accept opens a session to receive the snapshot with the header h. If a part of that snapshot is
// here, from any sender, the session resumes there. A part of a different snapshot of the group is
// deleted. If the group has an open session, the new one replaces it, because the old one's
// connection is most likely dead.
//
// Accept fails with ErrHeld if the store has this snapshot already, and with ErrOvertaken if it has
// a newer one. Other errors are *QuarantinedError, *fileutil.LowSpaceError, ErrHeader, and those of
// the file system.
func (s *Store) Accept(h Header) (*Receiver, error) {
	r := &Receiver{store: s, group: s.group(h.Group), header: h}
	err := h.Validate()
	if err == nil {
		err = r.open()
	}
	if err != nil {
		return nil, fmt.Errorf("receive snapshot %s of group %d at %d: %w", h.ID, h.Group, h.Index, err)
	}
	return r, nil
}

// open resumes the group's partly received snapshot if that is the one on offer. Otherwise it
// starts afresh.
func (r *Receiver) open() error {
	r.group.mu.Lock()
	defer r.group.mu.Unlock()
	if err := r.group.checkIsNewer(&r.header.State); err != nil {
		return err
	}
	if err := r.group.checkQuarantine(&r.header); err != nil {
		return err
	}

	if st := r.group.partial; st != nil && st.header.sameContent(&r.header) {
		offered := r.header
		// Keep the header that is in the file. The new offer may differ from it in the epoch, which
		// is not part of the content.
		r.header = st.header
		err := r.resume(st)
		// Return the result of resume, nil or not. Only if its files are gone, go on and
		// start afresh.
		if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		r.header = offered
	}

	if err := r.store.deletePartial(r.group); err != nil {
		return err
	}
	err := r.start()
	crashpoint.Here(crashpoint.ReceiveBegun)
	return err
}

// start creates the files of the part and the checkpoint. A crash before their names are durable
// leaves at most orphaned files, which are removed when the Store is next opened.
func (r *Receiver) start() error {
	// Require space for the whole part, and for the two slots of the checkpoint file. The second
	// slot begins at checkpointStride.
	if err := r.store.checkSpace(r.header.FileSize()+checkpointStride+checkpointSize, r.header.BodyLength); err != nil {
		return err
	}
	if admit := r.store.cfg.Admit; admit != nil {
		if err := admit(r.header); err != nil {
			return err
		}
	}

	partPath := r.store.paths.partial(&r.header, partSuffix)
	checkpointPath := r.store.paths.partial(&r.header, checkpointSuffix)
	if err := errors.Join(
		removeIfExists(r.store.files, checkpointPath),
		removeIfExists(r.store.files, partPath),
	); err != nil {
		return err
	}

	// Make the removal of any earlier checkpoint of this snapshot durable. After a power cut, a
	// sealed checkpoint could otherwise reappear and vouch for the new, incomplete part.
	if err := r.store.files.SyncDir(r.store.paths.received()); err != nil {
		return err
	}
	if err := r.createFiles(partPath, checkpointPath); err != nil {
		r.closeFiles()
		return errors.Join(err,
			removeIfExists(r.store.files, checkpointPath), removeIfExists(r.store.files, partPath))
	}
	return nil
}

// createFiles durably creates a part that has only the header, and its first checkpoint. It then
// makes them the group's partial snapshot.
func (r *Receiver) createFiles(partPath, checkpointPath string) (err error) {
	r.part, err = r.store.files.Create(partPath)
	if err != nil {
		return err
	}
	if _, err := r.part.WriteAt(AppendHeader(nil, &r.header), 0); err != nil {
		return err
	}
	if err := r.part.Sync(); err != nil {
		return err
	}

	r.checkpointFile, err = r.store.files.Create(checkpointPath)
	if err != nil {
		return err
	}

	m := checkpoint{id: r.header.ID, seq: 1, state: receiving}
	if err := writeCheckpoint(r.checkpointFile, &m); err != nil {
		return err
	}
	if err := r.store.files.SyncDir(r.store.paths.received()); err != nil {
		return err
	}
	r.group.partial = &partialSnapshot{header: r.header, checkpoint: m, owner: r}
	return nil
}

// resume opens the part and the checkpoint. After a restart or a takeover it rechecks the chunks.
func (r *Receiver) resume(st *partialSnapshot) (err error) {
	// Require space for the rest of the part.
	if err := r.store.checkSpace(
		r.header.FileSize()-r.header.filePosition(st.checkpoint.offset), r.header.BodyLength,
	); err != nil {
		return err
	}
	defer func() {
		if err != nil {
			r.closeFiles()
		}
	}()

	r.part, err = r.store.files.Open(r.store.paths.partial(&r.header, partSuffix))
	if err != nil {
		return err
	}

	r.checkpointFile, err = r.store.files.Open(r.store.paths.partial(&r.header, checkpointSuffix))
	if err != nil {
		return err
	}

	r.written = st.checkpoint.offset
	// An earlier process, or a session that is taken over, may have written chunks after its last
	// checkpoint.
	if st.fromEarlierProcess || st.owner != nil {
		if err := r.recheck(st); err != nil {
			return err
		}
	}
	st.owner, st.fromEarlierProcess = r, false
	return nil
}

// recheck moves the checkpoint to the end of the intact chunks. It moves back if the disk has lost
// synced data, and forward over chunks that a killed process wrote after its last checkpoint.
func (r *Receiver) recheck(st *partialSnapshot) error {
	good, err := r.goodUpTo(st.checkpoint.offset)
	if err != nil {
		return err
	}
	r.written = good
	if good == st.checkpoint.offset && st.checkpoint.state == receiving {
		return nil
	}
	return r.saveCheckpoint(st, receiving)
}

// goodUpTo returns the offset in the body at which the intact chunks end. It starts reading
// recheckBytes before offset, and goes forward until it meets a bad chunk. If the very first chunk
// is bad, it starts again further back.
func (r *Receiver) goodUpTo(offset uint64) (uint64, error) {
	for start := offset; ; {
		// Step back by recheckBytes, but not below 0, and round down to the start of a chunk.
		start = max(start, recheckBytes) - recheckBytes
		start -= start % uint64(r.header.ChunkSize)
		switch end, err := endOfIntactChunks(r.part, &r.header, start, r.header.BodyLength); {
		case isIOError(err):
			// This is an I/O error. Any other error only marks the first bad chunk.
			return 0, err
		case end > start || start == 0:
			// At least one chunk was intact, or there is nothing further back.
			return end, nil
		}
	}
}

// saveCheckpoint syncs the part, then writes the checkpoint. In the other order, a power cut could
// leave a checkpoint that covers lost bytes.
func (r *Receiver) saveCheckpoint(st *partialSnapshot, state checkpointState) error {
	assert.That(r.header.Boundary(r.written), "mark of snapshot %s at %d, amid a chunk", r.header.ID, r.written)
	if err := r.part.Sync(); err != nil {
		return err
	}
	m := checkpoint{id: r.header.ID, seq: st.checkpoint.seq + 1, offset: r.written, state: state}
	if err := writeCheckpoint(r.checkpointFile, &m); err != nil {
		return err
	}
	st.checkpoint = m
	return nil
}

// deletePartial deletes the part and the checkpoint of the group's partial snapshot. The caller
// holds the group's lock.
func (s *Store) deletePartial(g *group) error {
	st := g.partial
	if st == nil {
		return nil
	}
	g.partial = nil
	if st.owner != nil {
		st.owner.closeFiles()
	}
	return errors.Join(
		removeIfExists(s.files, s.paths.partial(&st.header, checkpointSuffix)),
		removeIfExists(s.files, s.paths.partial(&st.header, partSuffix)),
	)
}

// corruptionRecord records the corrupt transfers of one snapshot. After more than
// corruptionsAllowed in a row, the snapshot is quarantined: further offers of it are refused, so
// that it is not sent over and over.
type corruptionRecord struct {
	id    ID
	count int
	// refused counts the offers since the quarantine began.
	refused int
	err     error
}

// addCorruption counts a corrupt transfer of h. It returns how many h has had in a row.
func (g *group) addCorruption(h *Header, cause error) int {
	i := slices.IndexFunc(g.corruptions, func(s corruptionRecord) bool { return s.id == h.ID })
	if i < 0 {
		if len(g.corruptions) == maxCorruptionRecords {
			g.corruptions = slices.Delete(g.corruptions, 0, 1)
		}
		i = len(g.corruptions)
		g.corruptions = append(g.corruptions, corruptionRecord{id: h.ID})
	}
	g.corruptions[i].count++
	g.corruptions[i].err = cause
	return g.corruptions[i].count
}

// checkQuarantine returns a *QuarantinedError if an offer of h must be refused. After
// refusalsBeforeRetry refusals it allows one more try.
//
// A permanent quarantine could block the group. The group may be unable to commit until this node
// has caught up, and without commits its leader never has a newer snapshot to offer.
func (g *group) checkQuarantine(h *Header) error {
	i := slices.IndexFunc(g.corruptions, func(s corruptionRecord) bool { return s.id == h.ID })
	if i < 0 || g.corruptions[i].count <= corruptionsAllowed {
		return nil
	}
	s := &g.corruptions[i]
	s.refused++
	if s.refused <= refusalsBeforeRetry {
		return &QuarantinedError{Header: *h, Err: s.err}
	}
	// Lift the quarantine, but leave the count so high that one more corruption renews it.
	s.count, s.refused = corruptionsAllowed, 0
	return nil
}

// clearCorruptions forgets the corrupt transfers of h.
func (g *group) clearCorruptions(h *Header) {
	g.corruptions = slices.DeleteFunc(g.corruptions, func(s corruptionRecord) bool {
		return s.id == h.ID
	})
}

// verify reads a snapshot file to its end, and checks that it is intact and has the header h.
func verify(part io.Reader, h *Header) error {
	got, err := Verify(part)
	if err == nil && !got.equal(h) {
		err = corrupt("header", 0, ErrPlace)
	}
	return err
}
