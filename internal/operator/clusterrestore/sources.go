package clusterrestore

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/admin/saved"
	"flotilla/raft/wire"
	"flotilla/salvage"
	"flotilla/server/backup/bucket"
)

// sources are the open sources of one restore. A restore makes a new cluster from what is left of a
// lost one, and there are three kinds of source: the data directories of stopped nodes, archive
// files, and the continuous backup. Each is opened as a saved.Cluster, which has a catalog and
// offers a state of each group. The restore takes the newest state of each group, from whichever
// source has it.
type sources struct {
	// all has the sources in this order: the directories, which together are one source, then the
	// archives, then the backup. Of two states that are equally new, the one from the earlier
	// source is used.
	all []*saved.Cluster
	// backup is the location of the backup, if that is among the sources. A backup can hold several
	// histories of a cluster, and timeline names the one that is restored. history maps each
	// keyspace name to the revisions that it has had in that backup. notes are messages for the
	// operator.
	backup, timeline string
	history          map[string][]revisions.Seen
	notes            []string
}

func (s *sources) close() {
	for _, c := range s.all {
		c.Close()
	}
}

// locations are the paths and URLs that the operator has given, sorted into data directories,
// archive files and backups.
type locations struct{ dirs, files, backups []string }

// IsDataDir reports whether dir has anything that a node keeps in its data directory, and that
// package salvage reads. That need not include the catalog.
func IsDataDir(dir string) bool {
	has := func(pattern string) bool {
		found, _ := fs.Glob(os.DirFS(dir), pattern)
		return len(found) > 0
	}
	return slices.ContainsFunc([]string{"catalog.db", "log", "snap", flotilla.KeyspaceDir + "/*.tree*"}, has)
}

// classifyLocations finds out what kind of source each path or URL is. A directory that does not
// look like a data directory is taken for a backup.
func classifyLocations(from []string) (p locations, _ error) {
	for _, location := range from {
		if bucket.IsS3(location) {
			p.backups = append(p.backups, location)
			continue
		}

		switch info, err := os.Stat(location); {
		case err != nil:
			return p, usagef("cannot restore from %q: %v", location, err)
		case info.Mode().IsRegular():
			p.files = append(p.files, location)
		case !info.IsDir():
			return p, usagef("%s is neither a file nor a directory: an archive is read twice, so save it to a file first",
				location)
		case IsDataDir(location):
			p.dirs = append(p.dirs, location)
		default:
			p.backups = append(p.backups, location)
		}
	}

	if len(p.backups) > 1 {
		return p, usagef("neither %s nor %s is a data directory or an archive, and only one source can be a backup",
			p.backups[0], p.backups[1])
	}
	return p, nil
}

// openSources opens the sources that q names. The caller must close the result, also after
// an error.
func openSources(ctx context.Context, q *Request) (*sources, error) {
	s := &sources{}
	p, err := classifyLocations(q.From)
	switch {
	case err != nil:
		return s, err
	case !q.At.IsZero() && len(p.dirs)+len(p.files) > 0:
		return s, usagef("only a continuous backup can restore an earlier point in time, so give it as the only source")
	case q.WithoutBackup && len(p.backups) > 0:
		return s, usagef("%s is neither a data directory nor an archive, and no backup is to be read", p.backups[0])
	}
	if len(p.dirs) > 0 {
		if err := s.add(openDirectories(ctx, p.dirs, nil)); err != nil {
			return s, err
		}
	}

	for _, path := range p.files {
		if err := s.add(openFile(ctx, path)); err != nil {
			return s, err
		}
	}
	if len(p.backups) > 0 {
		err = s.addBackup(ctx, q, p.backups[0])
	} else {
		// No backup was given, so look for the one that the catalog of the other sources names.
		err = s.addConfiguredBackup(ctx, q)
	}
	if err == nil && s.all[0].Anonymous && len(s.all) > 1 {
		err = s.reopenDirectories(ctx, p.dirs)
	}
	return s, err
}

// reopenDirectories opens directories that have all lost their catalogs again, with the catalog of
// the other sources. Only then can it be checked that all belong together.
func (s *sources) reopenDirectories(ctx context.Context, dirs []string) error {
	s.all[0].Close()
	s.all = s.all[1:]
	named := s.withBestCatalog()
	view := *named.Catalog
	view.Identity = catalog.Identity{ClusterID: named.ID, ClusterName: named.Name}
	c, err := openDirectories(ctx, dirs, &view)
	if err != nil {
		return err
	}
	s.all = slices.Insert(s.all, 0, c)
	for _, other := range s.all[1:] {
		if err := checkTogether(c, other); err != nil {
			return err
		}
	}
	return nil
}

// openDirectories opens the data directories of stopped nodes as a single source. Package salvage
// gets a group's state by replaying its log into a new state machine. A keyspace's machine needs
// temporary (scratch) files for that, which Machines creates and discards. names is the catalog of
// another source, or nil.
func openDirectories(ctx context.Context, dirs []string, names *catalog.View) (*saved.Cluster, error) {
	machines := &Machines{}
	c, err := salvage.Open(ctx, salvage.Config{
		Dirs:           dirs,
		Catalog:        names,
		NewMachine:     machines.Next,
		MachineVersion: AnyMachineVersion,
		Kept:           KeyspaceFiles,
	})
	if err != nil {
		return nil, err
	}

	// Wrap the source's callbacks. The restore passes a scratch directory to Begin, and the
	// machines' files go there. They are discarded when each group's state is closed, and when the
	// source is.
	closeFiles := c.Close
	c.Begin = func(scratch string) { machines.Parent = scratch }
	c.Close = func() {
		machines.Discard()
		closeFiles()
	}
	for _, g := range c.Groups {
		if open := g.Open; open != nil {
			g.Open = func(ctx context.Context) (saved.State, error) {
				state, err := open(ctx)
				state.Close = func() error {
					machines.Discard()
					return nil
				}
				return state, err
			}
		}
	}
	return c, nil
}

// add appends a source, and checks that it belongs to the same cluster as the first one. It takes
// the two results of a function that opens a source.
func (s *sources) add(c *saved.Cluster, err error) error {
	if err != nil {
		return err
	}
	s.all = append(s.all, c)
	if s.all[0].Anonymous {
		return nil // reopenDirectories checks it
	}
	return checkTogether(s.all[0], c)
}

// checkTogether returns ErrMismatch unless two sources are of one cluster.
func checkTogether(first, c *saved.Cluster) error {
	// For the errors, name each source by the directory, file or bucket that has its group 0.
	firstName := first.Groups[wire.MetadataGroup].From
	name := c.Groups[wire.MetadataGroup].From
	switch {
	case c == first:
	case c.ID != first.ID:
		return fmt.Errorf("%w: %s is of cluster %s, and %s of cluster %s", ErrMismatch, firstName, first.ID, name, c.ID)
	case !saved.ShareDisk(first.Catalog, c.Catalog):
		return fmt.Errorf("%w: %s and %s have no node's disk in common, so the cluster may have been bootstrapped again between them",
			ErrMismatch, firstName, name)
	}
	return nil
}

// withBestCatalog returns the source whose catalog the restore uses.
func (s *sources) withBestCatalog() *saved.Cluster {
	best := s.all[0]
	for _, c := range s.all[1:] {
		if hasBetterCatalog(c, best) {
			best = c
		}
	}
	return best
}

// hasBetterCatalog reports whether the catalog of c is preferred to that of best. The first of
// these rules that applies decides:
//  1. A complete source is preferred to a Partial archive. Groups without a leader were left out of
//     such an archive, and its catalog shows them as deleted.
//  2. The newer catalog is preferred.
//  3. If neither is newer, best stays, unless it is an archive.
func hasBetterCatalog(c, best *saved.Cluster) bool {
	if c.Partial != best.Partial {
		return !c.Partial
	}
	at := c.Groups[wire.MetadataGroup].Position
	bestAt := best.Groups[wire.MetadataGroup].Position
	if at.Newer(bestAt) {
		return true
	}
	if bestAt.Newer(at) {
		return false
	}
	return best.Archive
}
