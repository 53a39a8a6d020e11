package snapshotstream

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"

	"flotilla/internal/testutil/crashpoint"
	"flotilla/internal/util/assert"
)

// staging is a group's partly received snapshot. It outlives sessions and restarts.
type staging struct {
	header Header
	mark   mark
	// recheck is set if an earlier process wrote the mark. The chunks near it must be read again.
	recheck bool
	// owner is the session that is receiving, or nil. Any earlier session gets ErrTakenOver.
	owner *Receiver
}

// Accept opens a session to receive the snapshot of h. If a part of it is here, from any sender, the session resumes there. A
// part of a different snapshot of the group is deleted. An open session of the group is taken over, because its connection is
// most likely dead.
//
// Errors: ErrHeld, ErrOvertaken, *QuarantinedError, *diskspace.LowSpaceError, ErrHeader, or the file system's.
func (s *Store) Accept(h Header) (*Receiver, error) {
	r := &Receiver{s: s, g: s.group(h.Group), header: h}
	err := h.Validate()
	if err == nil {
		err = r.open()
	}
	if err != nil {
		return nil, fmt.Errorf("receive snapshot %s of group %d at %d: %w", h.ID, h.Group, h.Index, err)
	}
	return r, nil
}

func (r *Receiver) open() error {
	r.g.mu.Lock()
	defer r.g.mu.Unlock()
	if err := r.g.newer(&r.header.State); err != nil {
		return err
	}
	if err := r.g.refuses(&r.header); err != nil {
		return err
	}
	if st := r.g.staged; st != nil && st.header.sameContent(&r.header) {
		offered := r.header
		r.header = st.header // as it stands in the file: the offer's may have another epoch
		err := r.resume(st)
		if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		r.header = offered
	}
	if err := r.s.unstage(r.g); err != nil {
		return err
	}
	err := r.start()
	crashpoint.Here(crashpoint.ReceiveBegun)
	return err
}

// start creates the part and the mark. A crash before their names are durable leaves at most strays, which Open removes.
func (r *Receiver) start() (err error) {
	if err := r.s.room(r.header.FileSize()+markStride+markSize, r.header.BodyLength); err != nil {
		return err
	}
	if admit := r.s.cfg.Admit; admit != nil {
		if err := admit(r.header); err != nil {
			return err
		}
	}
	partPath, markPath := r.s.at.staged(&r.header, partSuffix), r.s.at.staged(&r.header, markSuffix)
	if err := errors.Join(absent(r.s.files, markPath), absent(r.s.files, partPath)); err != nil {
		return err
	}
	// Make the removal of any earlier mark of this snapshot durable. After a power cut, a sealed mark could otherwise reappear
	// and vouch for the new, incomplete part.
	if err := r.s.files.SyncDir(r.s.at.received()); err != nil {
		return err
	}
	defer func() {
		if err != nil {
			r.closeFiles()
			err = errors.Join(err, absent(r.s.files, markPath), absent(r.s.files, partPath))
		}
	}()
	if r.part, err = r.s.files.Create(partPath); err != nil {
		return err
	}
	if _, err := r.part.WriteAt(AppendHeader(nil, &r.header), 0); err != nil {
		return err
	}
	if err := r.part.Sync(); err != nil {
		return err
	}
	if r.markFile, err = r.s.files.Create(markPath); err != nil {
		return err
	}
	m := mark{id: r.header.ID, seq: 1, state: receiving}
	if err := writeMark(r.markFile, &m); err != nil {
		return err
	}
	if err := r.s.files.SyncDir(r.s.at.received()); err != nil {
		return err
	}
	r.g.staged = &staging{header: r.header, mark: m, owner: r}
	return nil
}

// resume opens the part and the mark. After a restart or a takeover it rechecks the chunks.
func (r *Receiver) resume(st *staging) (err error) {
	if err := r.s.room(r.header.FileSize()-r.header.at(st.mark.offset), r.header.BodyLength); err != nil {
		return err
	}
	defer func() {
		if err != nil {
			r.closeFiles()
		}
	}()
	if r.part, err = r.s.files.Open(r.s.at.staged(&r.header, partSuffix)); err != nil {
		return err
	}
	if r.markFile, err = r.s.files.Open(r.s.at.staged(&r.header, markSuffix)); err != nil {
		return err
	}
	r.written = st.mark.offset
	if st.recheck || st.owner != nil { // a receiver that is taken over may have written chunks after its last mark
		if err := r.recheck(st); err != nil {
			return err
		}
	}
	st.owner, st.recheck = r, false
	return nil
}

// recheck moves the mark to the end of the intact chunks. It moves back if the disk has lost synced data, and forward over
// chunks that a killed process wrote after its last mark.
func (r *Receiver) recheck(st *staging) error {
	good, err := r.goodUpTo(st.mark.offset)
	if err != nil {
		return err
	}
	r.written = good
	if good == st.mark.offset && st.mark.state == receiving {
		return nil
	}
	return r.saveMark(st, receiving)
}

// goodUpTo returns where the intact chunks end. It reads from recheckBytes before offset on. If the first of those chunks is bad,
// it searches further back.
func (r *Receiver) goodUpTo(offset uint64) (uint64, error) {
	for start := offset; ; {
		start = max(start, recheckBytes) - recheckBytes
		start -= start % uint64(r.header.ChunkSize)
		switch end, err := intactIn(r.part, &r.header, start, r.header.BodyLength); {
		case unreadable(err):
			return 0, err
		case end > start || start == 0:
			return end, nil
		}
	}
}

// saveMark syncs the part, then writes the mark. In the other order, a power cut could leave a mark that covers lost bytes.
func (r *Receiver) saveMark(st *staging, state markState) error {
	assert.That(r.header.Boundary(r.written), "mark of snapshot %s at %d, amid a chunk", r.header.ID, r.written)
	if err := r.part.Sync(); err != nil {
		return err
	}
	m := mark{id: r.header.ID, seq: st.mark.seq + 1, offset: r.written, state: state}
	if err := writeMark(r.markFile, &m); err != nil {
		return err
	}
	st.mark = m
	return nil
}

// unstage deletes the group's partial snapshot. The caller holds the group's lock.
func (s *Store) unstage(g *group) error {
	st := g.staged
	if st == nil {
		return nil
	}
	g.staged = nil
	if st.owner != nil {
		st.owner.closeFiles()
	}
	return errors.Join(absent(s.files, s.at.staged(&st.header, markSuffix)), absent(s.files, s.at.staged(&st.header, partSuffix)))
}

// strike records the corrupt transfers of one snapshot.
type strike struct {
	id    ID
	count int
	// refused counts the offers since the quarantine began.
	refused int
	err     error
}

// strikes counts a strike against h. It returns how many h has had in a row.
func (g *group) strikes(h *Header, cause error) int {
	i := slices.IndexFunc(g.struck, func(s strike) bool { return s.id == h.ID })
	if i < 0 {
		if len(g.struck) == maxStruck {
			g.struck = slices.Delete(g.struck, 0, 1)
		}
		g.struck, i = append(g.struck, strike{id: h.ID}), len(g.struck)
	}
	g.struck[i].count++
	g.struck[i].err = cause
	return g.struck[i].count
}

// refuses returns a *QuarantinedError if an offer of h must be refused. After refusalsToChance refusals it allows one more try.
// The leader may have no other snapshot to offer: its group may be unable to commit until this node has caught up.
func (g *group) refuses(h *Header) error {
	i := slices.IndexFunc(g.struck, func(s strike) bool { return s.id == h.ID })
	if i < 0 || g.struck[i].count <= strikesAllowed {
		return nil
	}
	s := &g.struck[i]
	if s.refused++; s.refused <= refusalsToChance {
		return &QuarantinedError{Header: *h, Err: s.err}
	}
	s.count, s.refused = strikesAllowed, 0
	return nil
}

// clears forgets the strikes against h.
func (g *group) clears(h *Header) {
	g.struck = slices.DeleteFunc(g.struck, func(s strike) bool { return s.id == h.ID })
}

// verify reads a file of h to its end.
func verify(part io.Reader, h *Header) error {
	got, err := Verify(part)
	if err == nil && !got.equal(h) {
		err = corrupt("header", 0, ErrPlace)
	}
	return err
}
