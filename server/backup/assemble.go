package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/archive"
)

// Assembled describes an archive that was made from a backup.
type Assembled struct {
	Keyspaces int `json:"keyspaces"`
	// Newest is the time of the last change of any keyspace in it.
	Newest time.Time `json:"newest,omitzero"`
	// Lacking names what the cluster had and the archive has not, or not up to the end.
	Lacking []string `json:"lacking"`
}

// newestSnapshots returns the newest snapshot of each group that is no keyspace.
func (r *Reader) newestSnapshots(ctx context.Context) (map[wire.GroupID]piece, error) {
	newest := map[wire.GroupID]piece{}
	err := eachLife(ctx, r.bucket, r.cluster, groupsFolder(r.cluster), func(l *life) error {
		if snapshots := l.ofKind(kindSnapshot); len(snapshots) > 0 {
			newest[snapshots[0].Group] = snapshots[len(snapshots)-1]
		}
		return nil
	})
	return newest, err
}

// assembly is an Assemble under way.
type assembly struct {
	*Reader
	Assembled
	snapshots map[wire.GroupID]piece
	chains    map[wire.GroupID]chain
	meta      snapshotstream.State
}

// Assemble writes an archive with the latest state of the whole cluster to path, as `flotilla snapshot save` would have. flotilla.Restore
// makes a new cluster of it. program is the caller's version, and tell, which may be nil, hears of each group that is done.
//
// A group of which the backup has nothing yet is deleted in the archive. A keyspace with a hole in its changes ends before the hole.
// Assembled.Lacking names both. An object that cannot be used is an *ObjectError, and no file is left then.
func (r *Reader) Assemble(ctx context.Context, path string, policy archive.Policy, program string, tell func(done, all int)) (made Assembled, err error) {
	err = reread(ctx, func() error {
		a := &assembly{Reader: r, Assembled: Assembled{Lacking: []string{}}, chains: map[wire.GroupID]chain{}}
		first, manifest, err := a.plan(ctx)
		if err != nil {
			return err
		}
		manifest.Program = program
		f, err := archive.Create(path, manifest, policy)
		if err != nil {
			return err
		}
		if err := a.fill(ctx, f, first, tell); err != nil {
			return errors.Join(err, f.Abort())
		}
		made = a.Assembled
		return f.Commit()
	})
	return made, err
}

// plan finds the pieces of each group, and returns the snapshot of group 0 without the groups that have none.
func (a *assembly) plan(ctx context.Context) (first io.Reader, m archive.Manifest, err error) {
	name, err := a.fetch(ctx, a.marker.Key, 0, min(max(a.marker.Size, 1), 1024))
	if err != nil {
		return nil, m, fmt.Errorf("read %s: %w", a.marker.Key, err)
	}
	saved, view, err := a.readCatalog(ctx)
	if err != nil {
		return nil, m, err
	}
	err = a.eachKeyspace(ctx, "", func(l *life) error {
		if e := l.pieces[0].extent; isLater(e, view) {
			a.Lacking = append(a.Lacking, fmt.Sprintf(
				"keyspace %s was made or restored after the catalog was last saved: restore it by itself into the new cluster", e.Name))
		}
		// A group that was shipped under a passing name too has its real one in the catalog.
		if g, _ := view.FindGroup(l.pieces[0].Group); g.Name == l.pieces[0].Name && g.Until == 0 {
			if bases := l.ofKind(kindBase); len(bases) > 0 {
				a.chains[g.ID] = l.chainFrom(bases[len(bases)-1])
			}
		}
		return nil
	})
	if err != nil {
		return nil, m, err
	}
	for _, unreadable := range a.unreadable {
		a.Lacking = append(a.Lacking, unreadable.Error())
	}
	var without []wire.GroupID
	for g := range view.Live() {
		c, shipped := a.chains[g.ID]
		switch _, saved := a.snapshots[g.ID]; {
		case shipped && c.beyond != nil:
			a.Lacking = append(a.Lacking, fmt.Sprintf("keyspace %s ends early: %v", g.Name, c.gapError()))
		case shipped || saved:
		case g.Until != 0:
			without = append(without, g.ID)
		case g.Name != "":
			without, a.Lacking = append(without, g.ID), append(a.Lacking, fmt.Sprintf("keyspace %s is left out: it has no base", g.Name))
		default:
			without, a.Lacking = append(without, g.ID), append(a.Lacking, fmt.Sprintf("group %d is left out: it was never saved", g.ID))
		}
	}
	first, err = archive.Without(bytes.NewReader(saved), without)
	return first, archive.Manifest{ClusterID: a.cluster, Cluster: string(name), Epoch: view.Epoch, Saved: time.Now().UTC().Truncate(time.Second)}, err
}

// isLater reports whether the group of e has got its name after the catalog was as in view.
func isLater(e extent, view *catalog.View) bool {
	if isDeleted(view, e.Group) {
		return false
	}
	_, known := view.FindGroup(e.Group)
	owner, taken := view.Keyspace(e.Name)
	return !known || taken && owner < e.Group
}

// readCatalog returns the newest snapshot of group 0, and the catalog in it.
func (a *assembly) readCatalog(ctx context.Context) (saved []byte, view *catalog.View, err error) {
	if a.snapshots, err = a.newestSnapshots(ctx); err != nil {
		return nil, nil, err
	}
	p, found := a.snapshots[wire.MetadataGroup]
	if !found {
		return nil, nil, fmt.Errorf("%w: the catalog is missing; restore single keyspaces into a new cluster", ErrNoMoment)
	}
	err = a.readPieces(ctx, []piece{p}, func(_ extent, content io.Reader) (err error) {
		saved, err = io.ReadAll(io.LimitReader(content, 2*catalog.MaxState))
		return err
	})
	if err != nil {
		return nil, nil, err
	}
	d, err := snapshotstream.NewDecoder(bytes.NewReader(saved))
	if err == nil {
		a.meta = d.Header().State
		view, err = catalog.ReadState(a.meta.Index, d)
	}
	return saved, view, err
}

func (a *assembly) fill(ctx context.Context, f *archive.File, first io.Reader, tell func(done, all int)) error {
	if _, err := f.Add(first); err != nil {
		return err
	}
	all := len(slices.Collect(f.Catalog().Live()))
	for done := 1; ; done++ {
		if tell != nil {
			tell(done, all)
		}
		id, more := f.Next()
		if !more {
			return nil
		}
		var err error
		if c, isKeyspace := a.chains[id]; isKeyspace {
			err = a.addKeyspace(ctx, f, c)
		} else {
			err = a.readPieces(ctx, []piece{a.snapshots[id]}, func(_ extent, content io.Reader) error {
				_, err := f.Add(content)
				return err
			})
		}
		if err != nil {
			return err
		}
	}
}

// addKeyspace writes the state to a file first, because a snapshot begins with its length and checksum.
func (a *assembly) addKeyspace(ctx context.Context, f *archive.File, c chain) error {
	s, _, err := a.replay(ctx, c, Moment{}, 0)
	if err != nil {
		return err
	}
	defer s.Close()
	body, err := os.CreateTemp(s.dir, "state-")
	if err != nil {
		return err
	}
	defer body.Close()
	size, err := s.WriteTo(body)
	if err != nil {
		return err
	}
	if a.Keyspaces++; s.Time.After(a.Newest) {
		a.Newest = s.Time.UTC()
	}
	at := a.meta // a restore replaces the members
	at.Group, at.Index, at.Term, at.Membership = s.Group, max(s.index, 1), max(s.term, 1), wire.Membership{Voters: a.meta.Membership.Voters}
	from, to := io.Pipe()
	var encoding sync.WaitGroup
	defer encoding.Wait()
	defer from.Close()
	encoding.Go(func() { to.CloseWithError(archive.Encode(to, at, io.NewSectionReader(body, 0, size))) })
	_, err = f.Add(from)
	return err
}
