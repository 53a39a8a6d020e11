package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"flotilla/catalog"
	"flotilla/catalog/birth"
	"flotilla/epoch"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/archive"
)

// Restored describes the result of Run.
type Restored struct {
	Identity catalog.Identity
	// Epoch is the new cluster's initial epoch.
	Epoch epoch.Epoch
	// From is the archive's manifest, Sum its checksum.
	From archive.Manifest
	Sum  [32]byte
	// Nodes is the number of nodes, Groups that of groups, Here that of those with a replica on this node.
	Nodes, Groups, Here int
	// Keyspaces is the number of groups that are keyspaces.
	Keyspaces int
	// Bytes of the archive were read.
	Bytes uint64
	// Notes says what was not carried over, such as the backup, in one sentence for each line.
	Notes string
}

// Run creates the data directory. After an error it removes what it wrote; after a crash the next Run does. Errors:
// *birth.ConfigError, *NotEmptyError, ErrInUse, *pki.Error, snapshotstream.ErrCorrupt, *snapshotstream.VersionError,
// wire.ErrNoSpace, the file system's, the cause of ctx.
func Run(ctx context.Context, cfg Config) (Restored, error) {
	if err := cfg.Validate(); err != nil {
		return Restored{}, err
	}
	r, err := run(ctx, &cfg)
	if fileutil.IsDiskFull(err) {
		err = fmt.Errorf("%w: %w", wire.ErrNoSpace, err)
	}
	if err != nil {
		return Restored{}, fmt.Errorf("restore %s to %s: %w", cfg.Archive, cfg.Dir, err)
	}
	return r, nil
}

func run(ctx context.Context, cfg *Config) (Restored, error) {
	f, err := os.Open(cfg.Archive)
	if err != nil {
		return Restored{}, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return Restored{}, err
	}
	src, err := archive.NewReader(&progressReader{ctx: ctx, r: f, total: info.Size(), report: cfg.Progress})
	if err != nil {
		return Restored{}, err
	}
	name := cmp.Or(cfg.Cluster, src.Manifest().Cluster)
	credentials, err := cfg.credentials(name)
	if err != nil {
		return Restored{}, err
	}
	m := &builder{cfg: cfg, src: src, last: max(src.Manifest().Epoch, src.Catalog().Epoch, epoch.Epoch(src.Meta().Epoch))}
	m.plan = birth.Refounding{Plan: birth.Plan{Name: name, Nodes: cfg.Nodes, Authority: birth.AuthorityOf(credentials)}, Old: src.Catalog()}
	m.plan.BumpRevision = cfg.BumpRevision
	if m.plan.Epoch, err = cfg.initialEpoch(m.last); err != nil {
		return Restored{}, err
	}
	dir, err := lockDirectory(cfg.Dir)
	if err != nil {
		return Restored{}, err
	}
	r, err := m.build(dir.path, dir.building)
	if err == nil {
		err = dir.publish()
	}
	return r, errors.Join(err, dir.cleanUp())
}

// progressReader is a reader that reports progress and fails once ctx ends.
type progressReader struct {
	ctx         context.Context
	r           io.Reader
	done, total int64
	report      func(done, total int64)
}

// Read implements io.Reader.
func (f *progressReader) Read(p []byte) (int, error) {
	if f.ctx.Err() != nil {
		return 0, context.Cause(f.ctx)
	}
	n, err := f.r.Read(p)
	f.done += int64(n)
	if f.report != nil {
		f.report(f.done, f.total)
	}
	return n, err
}

// builder writes a data directory's contents.
type builder struct {
	cfg         *Config
	src         *archive.Reader
	plan        birth.Refounding
	last        epoch.Epoch // the highest of the archive
	bases       []birth.Base
	spaceNeeded spaceNeeded
	// keyspaceNotes has the names of the keyspaces to which each note applies.
	keyspaceNotes map[string][]string
}

// build writes the parts into dir, and the catalog into building.
func (m *builder) build(dir, building string) (Restored, error) {
	groups := m.plan.Groups()
	if err := m.writeSnapshots(dir, groups); err != nil {
		return Restored{}, err
	}
	m.plan.Archive = m.src.Sum()
	store, err := logstore.Open(logstore.Options{Dir: filepath.Join(dir, "log"), FreeBytes: m.cfg.Free})
	if err != nil {
		return Restored{}, err
	}
	if err := errors.Join(birth.CreateBases(store, groups, m.bases), store.Close()); err != nil {
		return Restored{}, err
	}
	id, view := m.plan.Of(m.cfg.NodeID)
	c, err := catalog.Open(filepath.Join(building, catalogName), catalog.Options{FreeBytes: m.cfg.Free})
	if err != nil {
		return Restored{}, err
	}
	if err := errors.Join(c.Refound(id, &view), c.Close()); err != nil {
		return Restored{}, err
	}
	r := Restored{
		Identity: id, Epoch: m.plan.Epoch, From: m.src.Manifest(), Sum: m.src.Sum(), Bytes: m.src.Bytes(),
		Nodes: len(m.cfg.Nodes), Here: len(m.bases), Notes: strings.Join(m.notes(), "\n"),
	}
	for g := range view.Live() {
		r.Groups++
		if g.Kind == catalog.KeyspaceKind {
			r.Keyspaces++
		}
	}
	return r, nil
}

// writeSnapshots reads the archive to its end and writes the snapshots of this node's groups. Group 0's state is the catalog; it needs none.
func (m *builder) writeSnapshots(dir string, groups []catalog.Group) error {
	store, err := snapshotstream.Open(snapshotstream.Config{Dir: dir, Free: m.cfg.Free})
	if err != nil {
		return err
	}
	view := catalog.View{Groups: groups}
	meta := m.src.Meta()
	m.bases = []birth.Base{{Group: wire.MetadataGroup, Index: meta.Index, Term: meta.Term}}
	for {
		g, err := m.src.Next()
		if errors.Is(err, io.EOF) {
			return m.checkSpace(dir)
		}
		if err != nil {
			return err
		}
		if _, err := m.cfg.initialEpoch(max(m.last, epoch.Epoch(g.Epoch))); err != nil {
			return err
		}
		group, _ := view.FindGroup(g.Group)
		var body io.Reader = g
		if group.Kind == catalog.KeyspaceKind {
			if body, err = m.noteKeyspace(&group, g); err != nil {
				return fmt.Errorf("group %d: %w", g.Group, err)
			}
		}
		if !group.Origin.Contains(m.cfg.NodeID) {
			continue
		}
		if err := m.writeSnapshot(store, g, body, group.Origin); err != nil {
			return fmt.Errorf("group %d: %w", g.Group, err)
		}
		m.bases = append(m.bases, birth.Base{Group: g.Group, Index: g.Index, Term: g.Term})
	}
}

// writeSnapshot writes one group's snapshot with the new membership.
func (m *builder) writeSnapshot(store *snapshotstream.Store, g *archive.Group, body io.Reader, origin wire.Membership) error {
	w, err := store.Create(snapshotstream.State{
		Group: g.Group, Index: g.Index, Term: g.Term, Membership: origin, Epoch: snapshotstream.Epoch(m.plan.Epoch),
	})
	if err != nil {
		return err
	}
	if old, _ := m.plan.Old.FindGroup(g.Group); old.Kind == catalog.KeyspaceKind {
		err = m.writeKeyspace(w, body, origin)
	} else {
		_, err = io.Copy(w, body)
	}
	if err != nil {
		return errors.Join(err, w.Abort())
	}
	_, err = w.Commit()
	return err
}
