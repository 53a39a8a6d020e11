package aside

import (
	"context"
	"errors"
	"fmt"
	"io/fs"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/host/replica/kept"
	"flotilla/internal/operator/asidesave"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// saveResult is the JSON form of aside save.
type saveResult struct {
	Node wire.NodeID `json:"node"`
	Path string      `json:"path"`
	File string      `json:"file"`
	// Archive is false if File is a plain copy.
	Archive bool             `json:"archive"`
	Groups  []ops.AsideGroup `json:"groups"`
	Unsaved []ops.AsideGroup `json:"unsaved,omitzero"`
	Notes   []string         `json:"notes,omitzero"`

	lacksFiles bool
}

// save runs "flotilla aside save".
func save(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	path, file := s.Args[0], s.Args[1]
	asFiles, force := s.On("files"), s.On("force")
	if file == "" || file == "-" {
		s.Refuse("name a FILE: the save needs temporary files beside it")
	}

	const needsNode, mayGuess = true, true
	return withTarget(ctx, sh, s, needsNode, func(ctx context.Context, t target) error {
		item, err := t.find(ctx, path, mayGuess)
		if err != nil {
			return err
		}
		bar := sh.Progress()
		progress := func(done, total int64) {
			bar.Transferred("fetched", done, total)
			if done == total {
				bar.Waiting("writing " + file)
			}
		}

		r := saveResult{Node: item.Node, Path: item.Path, File: file, Archive: item.Kind == ops.AsideFolder && !asFiles}
		if r.Archive {
			err = r.writeArchive(ctx, t, asidesave.Request{Replace: force, Version: sh.Version.Version, Progress: progress})
		} else {
			err = r.copyFiles(ctx, t, progress)
		}
		bar.End()
		if err != nil {
			return classifySaveError(err, r.Archive)
		}

		sh.PrintNotes(r.Notes)
		if r.lacksFiles {
			sh.Warn([]string{file + " lacks some files of the folder: save it with --files too before you discard it"})
		}
		if len(r.Unsaved) > 0 {
			sh.Warn([]string{fmt.Sprintf("%s lacks %s, of which the folder has no usable replica; --files copies what is left",
				file, kept.NameGroups(r.Unsaved).Long)})
		}
		message := fmt.Sprintf("%s of %s (%s) is saved as %s", item.Path, t.name(), phrase.Size(item.Bytes), file)
		if len(r.Groups) > 0 {
			message += ", with " + kept.NameGroups(r.Groups).Long
		}
		return sh.ShowDone(t.mode, message, r)
	})
}

// writeArchive saves a folder as an archive. q has the options.
func (r *saveResult) writeArchive(ctx context.Context, t target, q asidesave.Request) error {
	q.Node, q.Path, q.File = t.node, r.Path, r.File
	saved, err := asidesave.Save(ctx, t.nodes, q)
	r.Groups, r.Unsaved, r.Notes = saved.Saved, saved.Unsaved, saved.Notes
	r.lacksFiles = saved.LacksFiles
	return err
}

// copyFiles saves a folder or a single file as it is.
func (r *saveResult) copyFiles(ctx context.Context, t target, progress kept.Progress) error {
	contents, err := kept.Copy(ctx, t.nodes, ops.AsideRequest{Node: t.node, Path: r.Path}, r.File, progress)
	r.Groups = append([]ops.AsideGroup{}, contents.Groups...)
	if err == nil && contents.Problem != "" {
		incomplete := fmt.Errorf("%s has only a part of %s: %s", r.File, r.Path, contents.Problem)
		return exit.Named(exit.Unavailable, "incomplete", incomplete,
			"check the disks and mounts of that node, and save again")
	}
	return err
}

// classifySaveError adds an exit code and a hint to the error of a save.
func classifySaveError(err error, isArchive bool) error {
	switch {
	case errors.Is(err, context.Canceled):
		return err
	case errors.Is(err, fs.ErrExist) && isArchive:
		return exit.Named(exit.Precondition, "exists", err, "choose another FILE, or replace it with --force")
	case errors.Is(err, fs.ErrExist), errors.Is(err, asidesave.ErrNoArchive):
		return exit.Named(exit.Precondition, "exists", err, "choose another FILE")
	case fileutil.IsDiskFull(err):
		return exit.Named(exit.Unhealthy, "no_space", fmt.Errorf("nothing was saved: %w", err),
			"put FILE on another disk: it needs space for the folder, the archive, and twice the largest keyspace")
	case errors.Is(err, asidesave.ErrRebuild):
		return exit.New(exit.Corrupt, err,
			"nothing was saved; --files copies the folder as it is, "+
				"and a program with its own state machine reads that with salvage.Save")
	}
	return err
}
