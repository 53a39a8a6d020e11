package client

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"strings"

	"flotilla/internal/admin/ops"
	"flotilla/internal/recovery/saved"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/archive"
)

// Saving is the progress of a Save.
type Saving struct {
	// Header describes the current snapshot, which is number Nth of Of snapshots in all. While the
	// node is still writing it, only Header.Group is set. Of is 1 until group 0 is saved, because
	// only its catalog tells how many groups there are.
	Header  snapshotstream.Header
	Nth, Of int
	// Done counts the bytes received; Total is an estimate.
	Done, Total int64
	// Saved says that the whole of the snapshot is in the file.
	Saved bool
	// Keyspace is the name of the group, if it is a keyspace.
	Keyspace string
}

// Save exports all groups into f and commits f. Each snapshot contains every write acknowledged
// before the call. If progress is not nil, the calling goroutine reports progress to it. Errors
// come from Export or from f; after one, the caller must abort f.
func (c *Client) Save(ctx context.Context, f *archive.File, progress func(Saving)) ([]snapshotstream.Header, error) {
	return c.SaveWithout(ctx, f, nil, progress)
}

// SaveWithout is Save for a cluster in which the groups ids cannot be saved. The archive has them
// as deleted, with two exceptions:
//
//   - For group 0, the archive gets the newest catalog that a node can reach, which may lack the
//     last changes.
//   - The keys of kv must be routed somewhere. So if all their groups are among ids, one of those
//     stays as an empty group of package kv.
//
// SaveWithout fails if ids has every data group.
func (c *Client) SaveWithout(
	ctx context.Context,
	f *archive.File,
	ids []wire.GroupID,
	progress func(Saving),
) ([]snapshotstream.Header, error) {
	s := &saveRun{file: f, progress: progress, current: Saving{Of: 1}, without: ids}
	// If all groups to which the keys of kv are routed are left out, one of them is saved empty.
	// emptied is that group. Otherwise it is MetadataGroup, which stands for none here.
	emptied := wire.MetadataGroup
	routed := c.routes.Load().groups
	isSaved := func(g wire.GroupID) bool { return !slices.Contains(ids, g) }
	if len(routed) > 0 && !slices.ContainsFunc(routed, isSaved) {
		emptied = routed[0]
		s.without = slices.DeleteFunc(slices.Clone(ids), func(g wire.GroupID) bool {
			return g == emptied
		})
	}

	cluster := c.clusterID()
	fetch := newFetcher(c)
	defer fetch.close()
	// The fetcher gets snapshots ahead of time. It must not ask for the emptied group.
	fetch.skipped = emptied
	hasData := false
	// The archive says which group it needs next: first group 0, and then the groups that the saved
	// catalog lists.
	for g, more := f.Next(); more; g, more = f.Next() {
		s.current = Saving{Nth: len(s.groups) + 1, Of: s.current.Of, Done: s.done}
		s.current.Header.Group = g
		if g != wire.MetadataGroup { // the catalog comes first
			s.current.Keyspace = f.Catalog().NameOf(g)
		}

		s.report()
		var err error
		switch {
		case !slices.Contains(ids, g):
			err = fetch.export(ctx, f.Catalog(), g, s.addSnapshot)
			hasData = hasData || g != wire.MetadataGroup
		case g == wire.MetadataGroup:
			// Group 0 cannot be saved as usual, so take the newest catalog that a node can reach.
			err = fetch.export(ctx, nil, ops.NewestReachableCatalog, s.addSnapshot)
		default:
			// Of the other groups in ids, the archive asks only for the one that is saved empty.
			err = s.addEmpty(g)
		}
		if err != nil {
			return nil, err
		}
	}

	if !hasData && len(ids) > 0 {
		return nil, errors.New("every group with data would be left out, so nothing was saved: start the nodes that are down")
	}
	if err := c.checkSameCluster(cluster); err != nil {
		return nil, noEffectError("save", nil, err)
	}
	return s.groups, f.Commit()
}

// saveRun is a Save under way.
type saveRun struct {
	file     *archive.File
	progress func(Saving)
	groups   []snapshotstream.Header // already in the file
	done     int64                   // their bytes
	current  Saving
	// without are the groups that are left out.
	without []wire.GroupID
}

// addSnapshot streams the next group's snapshot into the file. The file discards an incomplete one.
func (s *saveRun) addSnapshot(r io.Reader) (err error) {
	// The first snapshot is the catalog. Rewrite it so that the groups which are left out appear as
	// deleted. The archive then does not ask for them.
	if len(s.groups) == 0 && len(s.without) > 0 {
		r, err = archive.Without(r, s.without)
		if err != nil {
			return err
		}
	}

	var headerBytes bytes.Buffer
	// Decode only the header, which gives the size. Keep the bytes that this consumes, so that the
	// file gets them too.
	d, err := snapshotstream.NewDecoder(io.TeeReader(r, &headerBytes))
	if err != nil {
		return err
	}

	current := &s.current
	current.Header, current.Done = d.Header(), s.done
	size := current.Header.FileSize()
	// The estimate assumes groups of similar size.
	current.Total = (s.done + size) * int64(current.Of) / int64(current.Nth)
	// Pass on the header and the rest. The copy that goes to s counts the bytes for the progress.
	h, err := s.file.Add(io.TeeReader(io.MultiReader(&headerBytes, r), s))
	if err != nil {
		return err
	}

	s.groups = append(s.groups, h)
	s.done += size
	if h.Group == wire.MetadataGroup {
		current.Of = len(slices.Collect(s.file.Catalog().Live()))
	}
	current.Done, current.Saved = s.done, true
	s.report()
	return nil
}

// addEmpty adds g to the file as a group of kv without keys.
func (s *saveRun) addEmpty(g wire.GroupID) error {
	// Take the members from group 0. Any will do, because a restore replaces them.
	meta := s.groups[0]
	at := snapshotstream.State{
		Group:      g,
		Index:      1,
		Term:       1,
		Epoch:      meta.Epoch,
		Membership: wire.Membership{Voters: meta.Membership.Voters},
	}
	var snapshot bytes.Buffer
	if err := archive.Encode(&snapshot, at, strings.NewReader(saved.EmptyKV)); err != nil {
		return err
	}
	return s.addSnapshot(&snapshot)
}

func (s *saveRun) report() {
	if s.progress != nil {
		s.progress(s.current)
	}
}

// Write counts the bytes that have arrived.
func (s *saveRun) Write(p []byte) (int, error) {
	s.current.Done += int64(len(p))
	s.report()
	return len(p), nil
}
