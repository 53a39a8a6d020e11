package client

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// A save takes the catalog first, and then the groups that it lists. This file decides what follows
// if one of them is deleted in between.
//
// Usually the archive leaves the group out, as if it had been deleted before the save. But if a
// restore has replaced it, its tenant lives on in another group, and would be missing from the
// archive although it has existed all the time. The save then begins again with a new catalog.

// errSaveOutdated says that the saved catalog cannot be made to fit the groups that exist.
var errSaveOutdated = errors.New("keyspaces were replaced, or the machine version rose, repeatedly during the save")

// saveTries is how often a save begins at most.
const saveTries = 8

// addGroup saves the data group g, or skips it if it has been deleted.
func (s *saveRun) addGroup(ctx context.Context, fetch *fetcher, g wire.GroupID) error {
	if !s.knowsDeleted(g) {
		err := fetch.export(ctx, s.file.Catalog(), g, s.addSnapshot)
		if _, ofCluster := errors.AsType[*Error](err); !ofCluster {
			return err
		}
		// Only group 0 can confirm a deletion, whatever the error says. If that cannot be asked,
		// the export's error is the one to report.
		if s.readLatestCatalog(ctx, fetch.c) != nil || !s.knowsDeleted(g) {
			return err
		}
	}

	if isSucceeded(g, s.file.Catalog(), s.latest) {
		return errSaveOutdated
	}
	fetch.drop(g)
	s.file.Skip()
	s.current.Of--
	return nil
}

func (s *saveRun) knowsDeleted(id wire.GroupID) bool {
	if s.latest == nil {
		return false
	}
	g, _ := s.latest.FindGroup(id)
	return g.Deleted
}

// readLatestCatalog sets s.latest to the catalog as it is now.
func (s *saveRun) readLatestCatalog(ctx context.Context, c *Client) error {
	if slices.Contains(s.without, wire.MetadataGroup) {
		return errors.New("group 0 is left out")
	}
	return c.Export(ctx, wire.MetadataGroup, func(r io.Reader) error {
		d, err := snapshotstream.NewDecoder(r)
		if err != nil {
			return err
		}
		state, err := io.ReadAll(io.LimitReader(d, catalog.MaxState))
		if err != nil {
			return err
		}
		s.latest, err = catalog.ReadState(d.Header().Index, bytes.NewReader(state))
		return err
	})
}

// isSucceeded reports whether another group in latest has taken over what the deleted group id held
// in saved: its keys of kv, or its tenant.
func isSucceeded(id wire.GroupID, saved, latest *catalog.View) bool {
	if slices.Contains(saved.Routing.Shards[:], id) {
		return true
	}
	g, _ := saved.FindGroup(id)
	owner, taken := latest.Keyspace(g.Name)
	if g.Name == "" || !taken {
		return false
	}
	// A snapshot may be saved before an upgrade, at an old level where a restore need not pass the
	// tenant's id on. Any new keyspace of that name may then be a successor.
	return saved.Level() < level.MinServing || latest.TenantOf(owner) == saved.TenantOf(id)
}
