// Package asidesave does the work of `flotilla aside save` at the client. It fetches a folder that
// a node has set aside, rebuilds its groups with package salvage, and writes them to an archive,
// from which `flotilla keyspace restore` takes a keyspace.
package asidesave

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/saved"
	"flotilla/internal/host/replica/kept"
	"flotilla/internal/operator/clusterrestore"
	"flotilla/raft/wire"
	"flotilla/salvage"
	"flotilla/snapshotstream/archive"
)

// ErrRebuild says that the files have arrived, but that no archive could be made of them.
var ErrRebuild = errors.New("its groups cannot be rebuilt")

// ErrNoArchive says that Request.File exists, and is no archive that Save may replace.
var ErrNoArchive = errors.New("it exists, and is not an archive")

// Request says which folder Save fetches, and where the archive goes.
type Request struct {
	Node wire.NodeID
	Path string
	// File is the archive. If it exists, it must be an earlier one, and Replace must be set.
	// Temporary files lie beside it.
	File    string
	Replace bool
	// Version is that of the calling program, for the archive's manifest.
	Version string
	// Progress follows the fetching, and may be nil.
	Progress kept.Progress
}

// Result describes the archive.
type Result struct {
	Bytes uint64
	// Saved are the groups that it has, under the names that the node lists. Unsaved are those of
	// which the folder has files that give no state.
	Saved, Unsaved []ops.AsideGroup
	// Notes name damage, and what the archive lacks of the folder.
	Notes []string
	// LacksFiles says that the folder has data which only a copy of its files keeps.
	LacksFiles bool
}

// Save writes the archive, whole or not at all.
//
// A folder has one replica of each group, which may have lagged. So Save cannot know whether writes
// are missing, and does not ask as `offline save` does. It leaves out the keyspaces of which the
// folder has nothing, since a restore would take an empty one for their content.
func Save(ctx context.Context, from kept.Nodes, q Request) (Result, error) {
	// Refuse before the transfer, which may take long.
	if _, err := os.Lstat(q.File); err == nil && !q.Replace {
		return Result{}, &fs.PathError{Op: "save to", Path: q.File, Err: fs.ErrExist}
	}
	if err := checkReplaceable(q.File); err != nil {
		return Result{}, err
	}
	scratch, err := os.MkdirTemp(filepath.Dir(q.File), "flotilla-scratch-")
	if err != nil {
		return Result{}, err
	}
	defer os.RemoveAll(scratch) // it has only a copy of the folder

	folder := filepath.Join(scratch, "folder")
	contents, err := kept.Receive(ctx, from, ops.AsideRequest{Node: q.Node, Path: q.Path}, folder, q.Progress)
	if err != nil {
		return Result{}, err
	}
	machines := &clusterrestore.Machines{Parent: scratch}
	defer machines.Discard()
	result, err := rebuild(ctx, folder, &contents, machines, q)
	if err != nil {
		return Result{}, fmt.Errorf("%s: %w: %w", q.Path, ErrRebuild, err)
	}

	// The temporary path means nothing to the operator.
	for i, note := range result.Notes {
		result.Notes[i] = strings.ReplaceAll(note, folder, q.Path)
	}
	return result, nil
}

// checkReplaceable fails if path is a file with other content than an archive. This command is run
// among the files of a node, where a slip could hit a live one.
func checkReplaceable(path string) error {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() || info.Size() == 0 {
		return nil // there is nothing to lose, or archive.Create refuses it
	}
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()

	lead, err := io.ReadAll(io.LimitReader(file, archive.LeadBytes))
	if err == nil && !archive.Begins(lead) {
		return &fs.PathError{Op: "save to", Path: path, Err: ErrNoArchive}
	}
	return err
}

// rebuild writes the archive from the copy of the folder.
func rebuild(
	ctx context.Context,
	folder string,
	contents *kept.Contents,
	machines *clusterrestore.Machines,
	q Request,
) (result Result, _ error) {
	lent, err := lentCatalog(contents)
	if err != nil {
		return result, err
	}
	cluster, err := salvage.Open(ctx, salvage.Config{
		Dirs:           []string{folder},
		Catalog:        lent,
		NewMachine:     machines.Next,
		MachineVersion: clusterrestore.AnyMachineVersion,
		Kept:           clusterrestore.KeyspaceFiles,
	})
	if err != nil {
		return result, err
	}
	defer cluster.Close()

	leftOut := notesOnFiles(contents)
	result.Notes = slices.Concat(cluster.Notes, leftOut)
	result.LacksFiles = len(leftOut) > 0
	for _, held := range contents.Groups {
		g := cluster.Groups[held.ID]
		if g == nil || g.Open == nil {
			result.Unsaved = append(result.Unsaved, held)
			continue
		}
		result.Saved = append(result.Saved, held)
		if g.Fault != "" {
			result.Notes = append(result.Notes, fmt.Sprintf("group %d: %s", held.ID, g.Fault))
		} else if g.Index < g.Committed {
			result.Notes = append(result.Notes,
				fmt.Sprintf("group %d: the committed entries %d to %d cannot be read", held.ID, g.Index+1, g.Committed))
		}
	}
	if len(result.Saved) == 0 {
		return result, errors.New("no group has a usable replica there")
	}

	cluster.Catalog = onlySaved(cluster.Catalog, result.Saved)
	to := saved.Target{Path: q.File, Saved: time.Now(), Program: saved.MarkPartial(q.Version)}
	if q.Replace {
		to.Policy = archive.Replace
	}
	written, err := cluster.WriteArchive(ctx, to)
	result.Bytes = written.Bytes
	return result, err
}

// lentCatalog returns the catalog that the node has sent for a folder without one, or nil.
func lentCatalog(contents *kept.Contents) (*catalog.View, error) {
	if len(contents.Catalog) == 0 {
		return nil, nil
	}
	view, err := catalog.ReadState(contents.Applied, bytes.NewReader(contents.Catalog))
	if err != nil {
		return nil, err
	}
	view.Identity = catalog.Identity{ClusterID: contents.Cluster, ClusterName: contents.ClusterName}
	return view, nil
}

// notesOnFiles says which of the folder's files an archive does not stand for.
func notesOnFiles(contents *kept.Contents) (notes []string) {
	if contents.Problem != "" {
		notes = append(notes, "the node could not list all files: "+contents.Problem)
	}
	for _, f := range contents.Files {
		if f.Bytes > 0 && kept.IsSingleFile(f.Path) {
			notes = append(notes, f.Path+" of that folder is not in the archive: --files copies it")
		} else if kept.IsDamagedLog(f.Path) {
			notes = append(notes, f.Path+" of that folder is a damaged log, and may have later writes: --files copies it")
		}
	}
	isMachineFile := func(f kept.File) bool { return f.Bytes > 0 && kept.IsMachineFile(f.Path) }
	if slices.ContainsFunc(contents.Files, isMachineFile) {
		notes = append(notes, "the directories of a program's own state machines are not in the archive: "+
			"--files copies them, and package salvage reads that copy")
	}
	return notes
}

// onlySaved returns view without the groups that are not saved. Those of kv stay, as empty ones,
// because a catalog must route its keys somewhere.
//
// The keyspaces get the names that the node lists, and has put into its advice. Salvage may have
// found others in the folder's log, or none.
func onlySaved(view *catalog.View, groups []ops.AsideGroup) *catalog.View {
	names := map[wire.GroupID]string{}
	for _, g := range groups {
		names[g.ID] = g.Keyspace
	}
	only := *view
	only.Groups = slices.Clone(view.Groups)
	for i := range only.Groups {
		g := &only.Groups[i]
		name, isSaved := names[g.ID]
		if !isSaved && g.Kind != "" {
			only.LeaveOut(g.ID)
		} else if g.Name != "" {
			g.Name = cmp.Or(name, g.Name)
		}
	}
	return &only
}
