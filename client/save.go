package client

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/saved"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/archive"
)

// Saving describes the progress of a Save, which writes one snapshot of each group into an archive.
type Saving struct {
	// Header describes the snapshot that is being saved. While the node is still making that
	// snapshot, only Header.Group is set.
	Header snapshotstream.Header
	// Nth is the number of that snapshot, counted from 1, and Of is the number of snapshots in all.
	// Of is 1 until group 0 is saved, because only its catalog tells how many groups there are.
	Nth, Of int
	// Done is the number of bytes received so far, of all snapshots. Total is an estimate of their
	// final size.
	Done, Total int64
	// Saved says that the current snapshot is completely in the file.
	Saved bool
	// Keyspace is the name of the group, if it is a keyspace.
	Keyspace string
}

// Save writes a snapshot of every group into the archive f, and commits f. Each snapshot contains
// every write acknowledged before the call. If progress is not nil, it is called in the calling
// goroutine as the work advances. Save returns the errors of Export or of f. After an error, the
// caller must abort f.
//
// The groups are saved at different moments, in no promised order. So the archive may have a later
// write to one group and lack an earlier write to another, and a record that moves between groups
// meanwhile may be in both or in neither.
//
// A group that is deleted meanwhile may be left out, and the archive's catalog then shows it as
// deleted. If a restore had replaced it, Save begins again, and so does the progress. It also
// begins again if an upgrade raises the machine version meanwhile.
func (c *Client) Save(ctx context.Context, f *archive.File, progress func(Saving)) ([]snapshotstream.Header, error) {
	return c.SaveWithout(ctx, f, nil, progress)
}

// SaveWithout is like Save, but leaves out the groups ids, for example because they have no quorum.
// The archive's catalog shows them as deleted, with two exceptions:
//
//   - An archive needs a catalog. So if ids has group 0, the archive gets the newest catalog that a
//     node can reach, which may lack the last changes.
//   - The keys of the key-value store (package kv) must be routed to some group. So if all of its
//     groups are among ids, one of them is saved as an empty group.
//
// SaveWithout fails if ids has every data group.
func (c *Client) SaveWithout(
	ctx context.Context,
	f *archive.File,
	ids []wire.GroupID,
	progress func(Saving),
) ([]snapshotstream.Header, error) {
	for tries := 1; ; tries++ {
		groups, err := c.saveOnce(ctx, f, ids, progress)
		if !errors.Is(err, errSaveOutdated) {
			return groups, err
		}
		if tries == saveTries {
			return nil, noEffectError("save", nil, &wire.Error{Code: wire.CodeOverloaded, Cause: err})
		}
		if err := f.Restart(); err != nil {
			return nil, err
		}
	}
}

// saveOnce is one try of SaveWithout. It returns errSaveOutdated if the save must begin again.
func (c *Client) saveOnce(
	ctx context.Context,
	f *archive.File,
	ids []wire.GroupID,
	progress func(Saving),
) ([]snapshotstream.Header, error) {
	s := &saveRun{file: f, progress: progress, current: Saving{Of: 1}, without: ids}
	emptied, mustEmpty := c.groupToSaveEmpty(ids)
	if mustEmpty {
		s.without = slices.DeleteFunc(slices.Clone(ids), func(g wire.GroupID) bool {
			return g == emptied
		})
	}

	cluster := c.clusterID()
	fetch := newFetcher(c)
	defer fetch.close()
	// The fetcher requests snapshots before they are needed. It must not ask for the emptied group.
	fetch.skipped = emptied
	// The archive says which group it needs next: first group 0, and then the groups that the saved
	// catalog lists.
	for g, more := f.Next(); more; g, more = f.Next() {
		s.beginGroup(g)
		var err error
		switch {
		case !slices.Contains(ids, g) && g == wire.MetadataGroup:
			err = fetch.export(ctx, nil, g, s.addSnapshot)
		case !slices.Contains(ids, g):
			err = s.addGroup(ctx, fetch, g)
		case g == wire.MetadataGroup:
			// Take the newest catalog that a node can reach. NewestReachableCatalog is a special
			// group id that asks for it.
			err = fetch.export(ctx, nil, ops.NewestReachableCatalog, s.addSnapshot)
		default:
			// g is the emptied group. The archive does not ask for the other groups in ids, because
			// its catalog shows them as deleted.
			err = s.addEmpty(g)
		}
		if err != nil {
			return nil, err
		}
	}

	isData := func(h snapshotstream.Header) bool { return h.Group != wire.MetadataGroup && h.Group != emptied }
	if len(ids) > 0 && !slices.ContainsFunc(s.groups, isData) {
		e := noEffectError("save", nil, &wire.Error{Code: wire.CodeNoLeader})
		e.Message = "every group with data would be left out, so nothing was saved"
		e.Hint = "start the nodes that are down"
		return nil, e
	}
	if err := c.checkSameCluster(cluster); err != nil {
		return nil, noEffectError("save", nil, err)
	}
	meta, err := f.DropSkipped()
	if err != nil {
		return nil, err
	}
	s.groups[0] = meta
	return s.groups, f.Commit()
}

// groupToSaveEmpty returns a group of kv to save as an empty group, if all groups of kv are among
// leftOut. Otherwise it returns 0 and false.
func (c *Client) groupToSaveEmpty(leftOut []wire.GroupID) (wire.GroupID, bool) {
	routed := c.routes.Load().groups
	isSaved := func(g wire.GroupID) bool { return !slices.Contains(leftOut, g) }
	if len(routed) == 0 || slices.ContainsFunc(routed, isSaved) {
		return 0, false
	}
	return routed[0], true
}

// saveRun is the state of one Save.
type saveRun struct {
	file     *archive.File
	progress func(Saving)
	groups   []snapshotstream.Header // the snapshots that are already in the file
	done     int64                   // their total size
	current  Saving
	// without are the groups that are left out.
	without []wire.GroupID
	// latest is the catalog as it was read after the last export that has failed, or nil.
	latest *catalog.View
}

// beginGroup reports that the snapshot of group g is saved next.
func (s *saveRun) beginGroup(g wire.GroupID) {
	s.current = Saving{Nth: len(s.groups) + 1, Of: s.current.Of, Done: s.done}
	s.current.Header.Group = g
	if g != wire.MetadataGroup { // the catalog comes first
		s.current.Keyspace = s.file.Catalog().NameOf(g)
	}
	s.report()
}

// addSnapshot copies the next group's snapshot from r into the file. If it fails, the file discards
// the incomplete snapshot.
func (s *saveRun) addSnapshot(r io.Reader) (err error) {
	// The first snapshot is the catalog. Rewrite it so that the groups which are left out appear as
	// deleted. The archive then does not ask for them.
	if len(s.groups) == 0 && len(s.without) > 0 {
		r, err = archive.Without(r, s.without)
		if err != nil {
			return err
		}
	}

	header, whole, err := peekHeader(r)
	if err != nil {
		return err
	}

	// With the saved catalog, a restored cluster would admit programs that cannot read this state.
	if saved := s.file.Catalog(); saved != nil && header.MachineVersion > saved.Machine().Required {
		return errSaveOutdated
	}

	current := &s.current
	current.Header, current.Done = header, s.done
	size := current.Header.FileSize()
	// The estimate assumes groups of similar size.
	current.Total = (s.done + size) * int64(current.Of) / int64(current.Nth)
	// The bytes also go to s.Write, which counts them for the progress.
	h, err := s.file.Add(io.TeeReader(whole, s))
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

// peekHeader decodes the header of the snapshot in r, which gives its size. whole reads the
// snapshot from its beginning.
func peekHeader(r io.Reader) (_ snapshotstream.Header, whole io.Reader, _ error) {
	var consumed bytes.Buffer
	d, err := snapshotstream.NewDecoder(io.TeeReader(r, &consumed))
	if err != nil {
		return snapshotstream.Header{}, nil, err
	}
	return d.Header(), io.MultiReader(&consumed, r), nil
}

// addEmpty adds g to the file as a group of kv without keys.
func (s *saveRun) addEmpty(g wire.GroupID) error {
	// A snapshot needs a membership, so take that of group 0. Any will do, because a restore
	// replaces it.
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
