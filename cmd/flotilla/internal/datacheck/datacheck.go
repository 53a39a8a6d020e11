// Package datacheck verifies the data directory of a stopped node: the catalog, the file that
// records its starts, the log, the files of keyspaces, and complete or partial snapshots. It
// never writes.
//
// Damage is reported as a Finding. An error means that something could not be checked; for a
// running node it is catalog.ErrInUse.
//
//	err := datacheck.Verify("flotilla-data", time.Second, func(f datacheck.Finding) {
//		fmt.Println(f)
//	})
package datacheck

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/host/replica/owner"
	"flotilla/internal/host/starts"
	"flotilla/mvcc"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// Finding is one piece of damage, or a keyspace's file that could not be read.
type Finding struct {
	// Part is "catalog", "starts", "log", "keyspaces", "machines" or "snapshots".
	Part string `json:"part"`
	// Group is the affected group, or nil if the finding is about a file.
	Group *wire.GroupID `json:"group,omitempty"`
	// Keyspace is the name of Group, if the catalog has one for it.
	Keyspace string `json:"keyspace,omitempty"`
	// Harmless is set if no needed data is lost.
	Harmless bool   `json:"harmless"`
	Message  string `json:"message"`
	// Unreadable is set if the disk has failed a read. The file may be intact.
	Unreadable bool `json:"unreadable,omitempty"`
}

// String returns the finding as one line of text.
func (f Finding) String() string {
	if f.Keyspace != "" {
		return fmt.Sprintf("%s: %s (keyspace %s)", f.Part, f.Message, f.Keyspace)
	}
	return fmt.Sprintf("%s: %s", f.Part, f.Message)
}

// withKeyspaceNames wraps report so that it fills in the keyspace name of each finding.
func withKeyspaceNames(view *catalog.View, report func(Finding)) func(Finding) {
	return func(f Finding) {
		if f.Group != nil {
			f.Keyspace = view.NameOf(*f.Group)
		}
		report(f)
	}
}

// Verify reads all data in dir, and calls report for each finding. If a node has dir open, Verify
// waits for it to stop, for at most the duration wait.
func Verify(dir string, wait time.Duration, report func(Finding)) error {
	var cluster wire.ClusterID
	view, err := catalog.Inspect(filepath.Join(dir, "catalog.db"), wait)
	var corrupt *catalog.CorruptionError
	switch {
	case errors.As(err, &corrupt):
		report(Finding{Part: "catalog", Message: err.Error()})
	case err != nil:
		return err
	default:
		// The catalog is intact. Use it to add the keyspaces' names to the findings, and use its
		// cluster id to recognize files of another cluster.
		cluster, report = view.Identity.ClusterID, withKeyspaceNames(view, report)
		verifyOwners(dir, view, report)
	}

	if err := verifyStarts(filepath.Join(dir, starts.FileName), report); err != nil {
		return err
	}
	err = logstore.Verify(filepath.Join(dir, "log"), func(f logstore.Finding) {
		out := Finding{Part: "log", Harmless: f.Harmless, Message: f.String()}
		if f.Group != logstore.NoGroup {
			out.Group = &f.Group
		}
		report(out)
	})
	if err != nil {
		return err
	}

	if err := verifyKeyspaces(filepath.Join(dir, flotilla.KeyspaceDir), cluster, report); err != nil {
		return err
	}
	return snapshotstream.VerifyDir(dir, func(f snapshotstream.Finding) {
		report(Finding{
			Part:     "snapshots",
			Group:    &f.Group,
			Harmless: f.Harmless,
			Message:  f.String(),
		})
	})
}

// verifyOwners reports the folders that belong to another data directory. One that cannot be read
// fails the check of its files.
func verifyOwners(dir string, view *catalog.View, report func(Finding)) {
	folders := []struct{ name, part string }{
		{"log", "log"},
		{flotilla.KeyspaceDir, "keyspaces"},
		{"snap", "snapshots"},
		{"recv", "snapshots"},
		{machinestate.Folder, "machines"},
	}
	for _, folder := range folders {
		_, err := owner.Check(filepath.Join(dir, folder.name), view.Identity)
		if view.Born && errors.As(err, new(*owner.ForeignError)) {
			report(Finding{Part: folder.part, Message: err.Error()})
		}
	}
}

// verifyStarts checks the file that records the node's starts. A missing file is fine, because
// version 0.1 writes none.
//
// Damage to the file is not harmless. The node's peers would remember starts that the node has
// forgotten. The node would conclude that its directory was replaced by an older copy, and discard
// its data.
func verifyStarts(path string, report func(Finding)) error {
	b, err := os.ReadFile(path)
	if err == nil {
		_, err = starts.Decode(b)
	}
	switch {
	case errors.Is(err, starts.ErrDamaged):
		report(Finding{Part: "starts", Message: fmt.Sprintf("%s: %v", path, err)})
	case !errors.Is(err, fs.ErrNotExist):
		return err
	}
	return nil
}

// verifyKeyspaces checks the file of each keyspace in dir. If the files could be listed only in
// part, it checks those, and then returns the error of the listing.
func verifyKeyspaces(dir string, cluster wire.ClusterID, report func(Finding)) error {
	files, err := mvcc.Files(dir, cluster)
	for _, f := range files {
		// The node has renamed this file, because it is damaged or belongs to another cluster
		// or group.
		if f.Aside {
			report(Finding{
				Part:     "keyspaces",
				Group:    &f.Group,
				Harmless: true,
				Message:  f.Path + " was set aside and is not in use",
			})
		} else if err := f.Verify(); errors.Is(err, flotilla.ErrDamaged) {
			report(Finding{Part: "keyspaces", Group: &f.Group, Message: err.Error()})
		} else if errors.Is(err, syscall.EIO) {
			report(Finding{
				Part:       "keyspaces",
				Group:      &f.Group,
				Unreadable: true,
				Message:    "unreadable, perhaps temporarily: " + err.Error(),
			})
		} else if err != nil {
			return err
		}
	}
	return err
}
