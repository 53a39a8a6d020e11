package snapshotstream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"flotilla/epoch"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/throttle"
	"flotilla/raft/wire"
)

// ShelfConfig configures a Shelf.
type ShelfConfig struct {
	// Rate limits the writing of snapshots, in bytes per second; 0 means no limit.
	Rate int64
	// Busy reports whether more urgent work waits for the disk. It may be nil.
	Busy func() bool
	// Epoch returns the node's applied epoch, which is written into the header of each new
	// snapshot. It may be nil.
	Epoch func() epoch.Epoch
	// MachineVersion returns the Header.MachineVersion for an export of a group. It may be nil.
	MachineVersion func(wire.GroupID) uint32
}

// Shelf is the snapshot store of the Raft engine. It wraps a Store, which manages the files, and
// implements multiraft.SnapshotStore. It also exports and imports states. It limits the rate of
// writes, and reports low disk space as wire.ErrNoSpace. It sets a damaged snapshot aside, which
// means that the file is renamed and taken out of use. It is safe for concurrent use.
//
// A snapshot is either a file, which Save writes, or a reference, which Refer records. A file has a
// header, a body with the state machine's state, and a trailer. A reference has no file. It points
// to a Source, which is a frozen state that the machine keeps on disk itself.
//
// An import has two steps. First, Stage or StageState stores the state in a temporary file, a
// Staged. It then seals the file, which ends its body and makes it durable. Later, a new group
// adopts that file.
type Shelf struct {
	store *Store
	cfg   ShelfConfig
	// pacer always limits writes to cfg.Rate. urgent is for work that a caller waits for, and
	// exceeds that rate while the disk is not busy. Both are nil if there is no limit.
	pacer, urgent *throttle.Pacer
}

// NewShelf returns a Shelf on store. The caller may keep using the store.
func NewShelf(store *Store, cfg ShelfConfig) *Shelf {
	if cfg.Epoch == nil {
		cfg.Epoch = func() epoch.Epoch { return 0 }
	}
	return &Shelf{
		store:  store,
		cfg:    cfg,
		pacer:  throttle.New(cfg.Rate, cfg.Busy),
		urgent: throttle.NewAdaptive(cfg.Rate, cfg.Busy),
	}
}

// Newest returns the newest snapshot of group g that has a file, and the length of its body. It
// returns false if there is none.
func (s *Shelf) Newest(g wire.GroupID) (wire.Snapshot, int64, bool) {
	h, ok := s.store.Newest(g)
	if !ok {
		return wire.Snapshot{}, 0, false
	}
	return h.Snapshot(), int64(h.BodyLength), true
}

// Save makes a snapshot whose body is the output of write. It returns wire.ErrNoSpace if the disk
// is full, and passes on other errors of the store and of write.
func (s *Shelf) Save(g wire.GroupID, at wire.Snapshot, write func(io.Writer) error) error {
	w, err := s.store.Create(s.stateOf(g, at))
	if err != nil {
		return saveError(err)
	}
	if err := write(paced(context.Background(), s.pacer, w)); err != nil {
		return markNoSpace(errors.Join(err, w.Abort()))
	}
	_, err = w.Commit()
	return saveError(err)
}

func (s *Shelf) stateOf(g wire.GroupID, at wire.Snapshot) State {
	return State{
		Group:      g,
		Index:      at.Index,
		Term:       at.Term,
		Membership: at.Membership,
		Epoch:      s.cfg.Epoch(),
	}
}

// Refer makes a snapshot that refers to the state in source, and writes nothing. The files of older
// snapshots are removed, unless source has lapsed. If source has the method ReplacesFiles() bool
// and that returns true, the files up to the same index are removed in any case.
func (s *Shelf) Refer(g wire.GroupID, at wire.Snapshot, source Source) {
	s.store.addReference(s.stateOf(g, at), source)
}

// Referred returns the snapshot and the Source that Refer was last given for group g, if that
// snapshot is newer than all the group's files. Otherwise the Source is nil. The machine may have
// discarded the Source's state since.
func (s *Shelf) Referred(g wire.GroupID) (wire.Snapshot, Source) {
	r := s.store.newestReference(g)
	if r == nil {
		return wire.Snapshot{}, nil
	}
	return wire.Snapshot{
		Index:      r.state.Index,
		Term:       r.state.Term,
		Membership: r.state.Membership,
	}, r.source
}

// saveError converts an error of the store into the result of Save. ErrHeld and ErrOvertaken say
// that a snapshot at least as new exists already, which counts as success.
func saveError(err error) error {
	if errors.Is(err, ErrHeld) || errors.Is(err, ErrOvertaken) {
		return nil
	}
	return markNoSpace(err)
}

// markNoSpace wraps err in wire.ErrNoSpace if it says that the disk is full.
func markNoSpace(err error) error {
	if fileutil.IsDiskFull(err) {
		return fmt.Errorf("%w: %w", wire.ErrNoSpace, err)
	}
	return err
}

// Load calls read with the body of a snapshot; read must consume all of it. A damaged snapshot is
// set aside, and Load returns an ErrCorrupt.
func (s *Shelf) Load(g wire.GroupID, i wire.Index, read func(io.Reader) error) error {
	snap, err := s.store.Open(g, i)
	if err != nil {
		return err
	}
	defer snap.Close()
	state, err := snap.Body()
	if err == nil {
		err = read(state)
	}
	if errors.Is(err, ErrCorrupt) {
		return errors.Join(err, s.store.SetAside(snap.Header()))
	}
	return err
}

// Drop removes everything of group g.
func (s *Shelf) Drop(g wire.GroupID) error { return s.store.Drop(g) }

// pacedWriteBytes is how much is written between two calls of the pacer.
const pacedWriteBytes = 256 << 10

// paced limits writes to w to the rate of p. If there is a limit, writes fail once ctx has ended.
func paced(ctx context.Context, p *throttle.Pacer, w io.Writer) io.Writer {
	return writer(func(b []byte) (n int, err error) {
		for chunk := range slices.Chunk(b, pacedWriteBytes) {
			if err := p.Wait(ctx, len(chunk)); err != nil {
				return n, err
			}
			written, err := w.Write(chunk)
			n += written
			if err != nil {
				return n, err
			}
		}
		return n, nil
	})
}

// Export writes the file of group g's newest snapshot to w, at the Shelf's rate. If that snapshot
// is older than minIndex, Export returns ErrNotHeld. If the snapshot is damaged, Export sets it
// aside and returns an ErrCorrupt, and the output is incomplete.
func (s *Shelf) Export(ctx context.Context, g wire.GroupID, minIndex wire.Index, w io.Writer) (Header, error) {
	// If the newest snapshot is a reference, opening it may read the machine's whole state. The
	// callback paces that reading, and stops it when ctx ends.
	snap, err := s.store.openNewest(g, minIndex, func(bytes int) error {
		return cmp.Or(context.Cause(ctx), s.urgent.Wait(ctx, bytes))
	})
	if err != nil {
		return Header{}, err
	}
	defer snap.Close()
	h := snap.Header()
	// Ask only now that the state is fixed, because the version may rise at any time.
	if s.cfg.MachineVersion != nil {
		h.MachineVersion = s.cfg.MachineVersion(g)
	}
	err = copyOut(snap, h, paced(ctx, s.pacer, w))
	if errors.Is(err, ErrCorrupt) {
		err = errors.Join(err, s.store.SetAside(snap.Header()))
	}
	if err != nil {
		return h, fmt.Errorf("export snapshot %s of group %d at %d: %w", h.ID, g, h.Index, err)
	}
	return h, nil
}

// copyOut copies snap to w, under the header h. It writes the trailer only if the whole body has
// verified.
func copyOut(snap *Snapshot, h Header, w io.Writer) error {
	body, err := snap.Body()
	if err != nil {
		return err
	}
	enc, err := NewEncoder(w, h)
	if err != nil {
		return err
	}
	if _, err := io.Copy(enc, body); err != nil {
		return err
	}
	return enc.Close()
}

// Stage reads the output of Export from r, verifies it, and stores its state with members as the
// new membership. It writes at the Shelf's rate, and seals the result.
//
// It may fail with an error of r, wire.ErrNoSpace, ErrCorrupt, a *VersionError or the cause of ctx.
// An export of group 0 is refused with a *wire.Error. An error leaves no file behind.
func (s *Shelf) Stage(ctx context.Context, r io.Reader, members wire.Membership) (*Staged, error) {
	d, err := NewDecoder(r)
	if err != nil {
		return nil, err
	}

	h := d.Header()
	if h.Group == wire.MetadataGroup {
		return nil, &wire.Error{
			Code:   wire.CodeBadRequest,
			Detail: "it is an export of group 0, which holds the cluster: flotilla.Restore makes a cluster of an archive",
		}
	}

	state := State{Index: h.Index, Term: h.Term, Membership: members, Epoch: s.cfg.Epoch()}
	st, err := s.store.Stage(state, h.BodyLength)
	if err != nil {
		return nil, markNoSpace(err)
	}
	return fill(ctx, st, paced(ctx, s.pacer, st), d)
}

// BareStateIndex is the index of the snapshots that StageState makes.
const BareStateIndex = 1

// StageState is like Stage, but r holds a machine's bare state, without the header and chunks of a
// snapshot. A caller waits for the result, so it is written at the Shelf's rate only while the disk
// is busy, and faster otherwise.
func (s *Shelf) StageState(ctx context.Context, r io.Reader, members wire.Membership) (*Staged, error) {
	state := State{Index: BareStateIndex, Term: 1, Membership: members, Epoch: s.cfg.Epoch()}
	st, err := s.store.Stage(state, 0)
	if err != nil {
		return nil, markNoSpace(err)
	}
	// The length of a bare state is not known in advance. Tell st not to take the 0 above for the
	// body's length.
	st.lengthKnown = false
	return fill(ctx, st, paced(ctx, s.urgent, st), r)
}

// fill copies r to w, which writes to st, and seals st. After an error it discards st.
func fill(ctx context.Context, st *Staged, w io.Writer, r io.Reader) (*Staged, error) {
	_, err := io.Copy(w, &contextReader{ctx: ctx, r: r})
	if err == nil {
		err = st.Seal()
	}
	if err != nil {
		return nil, markNoSpace(errors.Join(err, st.Discard()))
	}
	return st, nil
}

// contextReader reads from r until ctx ends.
type contextReader struct {
	ctx context.Context // the context of the one call that uses this reader
	r   io.Reader
}

// Read implements io.Reader.
func (c *contextReader) Read(p []byte) (int, error) {
	if c.ctx.Err() != nil {
		return 0, context.Cause(c.ctx)
	}
	return c.r.Read(p)
}
