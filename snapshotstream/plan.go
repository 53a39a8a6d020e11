package snapshotstream

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"flotilla/raft/wire"
)

// StepKind says what Open does with a file that the previous process left behind.
type StepKind uint8

// These are the kinds of Step.
const (
	// StepRemove removes a file.
	StepRemove StepKind = iota + 1
	// StepAdopt renames a snapshot that was received, verified and synced to its final name.
	StepAdopt
	// StepSetAside takes a damaged snapshot out of use and keeps the file for inspection.
	StepSetAside
)

// Step is one action of the recovery in Open. Repeating it is safe.
type Step struct {
	Kind StepKind
	Path string
	To   string // the file's new path; empty for StepRemove
	Why  string
	// Group and Err are set only for StepSetAside. They are the snapshot's group and its damage.
	// Without that snapshot, the group may lack the state that its log starts from.
	Group wire.GroupID
	Err   error
}

// String describes the step for an operator.
func (s Step) String() string {
	switch s.Kind {
	case StepRemove:
		return fmt.Sprintf("remove %s: %s", s.Path, s.Why)
	case StepAdopt:
		return fmt.Sprintf("finish %s as %s: %s", s.Path, s.To, s.Why)
	default:
		return fmt.Sprintf("set %s aside as %s: %v", s.Path, s.To, s.Err)
	}
}

// plan returns the steps that clean up the snapshot files at a start. They leave each group with
// its newest two complete snapshots, and at most one newer partial one. The steps depend only on
// the directory's contents, so an interrupted start simply plans again.
//
// contents sorts the files into these classes:
//
//   - temps were being written when the process ended, and are removed.
//   - snaps are complete snapshots. A damaged one is set aside: it is renamed and kept for
//     inspection. setAside has those of earlier starts.
//   - partials are the snapshots that were being received, in the directory recv/. Each has two
//     files: the part with the bytes so far, and a checkpoint that says how many of them are
//     durable.
//   - orphans are the files in recv/ that cannot be used, and are removed.
func plan(contents *dirContents, paths layout) []Step {
	var steps []Step
	remove := func(path, why string) {
		steps = append(steps, Step{Kind: StepRemove, Path: path, Why: why})
	}
	for _, path := range contents.temps {
		if strings.HasSuffix(path, namingSuffix) {
			remove(path, "a snapshot was being given its name")
			continue
		}
		remove(path, "half made")
	}

	for _, path := range contents.orphans {
		remove(path, "received in part, and its beginning or its mark is missing")
	}
	// stored collects the intact, complete snapshots of each group.
	stored := map[wire.GroupID][]Header{}
	for _, f := range contents.snaps {
		if f.Err == nil {
			stored[f.Group] = append(stored[f.Group], f.Header)
		} else {
			steps = append(steps, planSetAside(f, contents.setAside)...)
		}
	}

	steps = append(steps, planPartials(contents, paths, stored)...)
	for _, g := range slices.Sorted(maps.Keys(stored)) {
		list := stored[g]
		slices.SortFunc(list, func(a, b Header) int { return newerFirst(&a, &b) })
		for i := Kept; i < len(list); i++ {
			remove(paths.file(&list[i], snapSuffix), "older than the newest two")
		}
	}
	return steps
}

// planSetAside returns the steps that set the damaged snapshot f aside. earlier lists the files
// that were set aside before. Those of f's group are removed first, so that they do not pile up.
func planSetAside(f Listed, earlier []Listed) (steps []Step) {
	for _, old := range earlier {
		if old.Group == f.Group {
			steps = append(steps, Step{
				Kind: StepRemove,
				Path: old.Path,
				Why:  "a later one is set aside",
			})
		}
	}

	to := strings.TrimSuffix(f.Path, snapSuffix) + badSuffix
	return append(steps, Step{
		Kind:  StepSetAside,
		Path:  f.Path,
		To:    to,
		Why:   "damaged",
		Group: f.Group,
		Err:   f.Err,
	})
}

// planPartials returns the steps for the snapshots that were being received. A snapshot whose
// checkpoint is sealed is complete and verified, so it is adopted and added to stored. Of the
// partial snapshots, the newest of each group is kept, so that its transfer can resume. A snapshot
// of either kind is dropped if stored has one of its group that is at least as new.
func planPartials(contents *dirContents, paths layout, stored map[wire.GroupID][]Header) []Step {
	var steps []Step
	var remaining []*partialFiles
	for i := range contents.partials {
		f := &contents.partials[i]
		if f.checkpoint.state == sealed && !f.supersededBy(stored) {
			steps = append(steps, f.adoptSteps(paths)...)
			stored[f.header.Group] = append(stored[f.header.Group], f.header)
		} else {
			remaining = append(remaining, f)
		}
	}

	newestPartial := map[wire.GroupID]*partialFiles{}
	for _, f := range remaining {
		g := f.header.Group
		switch other := newestPartial[g]; {
		case f.supersededBy(stored):
			steps = append(steps, f.dropSteps("a newer one is here")...)
		case other == nil:
			newestPartial[g] = f
		case newerFirst(&f.header, &other.header) < 0:
			steps = append(steps, other.dropSteps("a newer one is being received")...)
			newestPartial[g] = f
		default:
			steps = append(steps, f.dropSteps("a newer one is being received")...)
		}
	}
	return steps
}

// supersededBy reports whether stored has a snapshot of the same group that is at least as new.
func (s *partialFiles) supersededBy(stored map[wire.GroupID][]Header) bool {
	return slices.ContainsFunc(stored[s.header.Group], func(h Header) bool {
		return h.Index >= s.header.Index
	})
}

// adoptSteps returns the steps that turn a sealed part into a complete snapshot.
func (s *partialFiles) adoptSteps(paths layout) []Step {
	return []Step{
		{Kind: StepAdopt, Path: s.partPath, To: paths.file(&s.header, snapSuffix), Why: "it was verified"},
		{Kind: StepRemove, Path: s.checkpointPath, Why: "it was verified"},
	}
}

// dropSteps returns the steps that remove the checkpoint and the part.
func (s *partialFiles) dropSteps(why string) []Step {
	return []Step{
		{Kind: StepRemove, Path: s.checkpointPath, Why: why},
		{Kind: StepRemove, Path: s.partPath, Why: why},
	}
}

// execute runs the steps in order. Removing a file that is already gone succeeds.
func execute(files Files, steps []Step) error {
	var changedDirs []string
	// A file with namingSuffix marks a snapshot whose rename may not be durable yet. Sync its
	// directory before a step removes the marker.
	for _, step := range steps {
		if strings.HasSuffix(step.Path, namingSuffix) {
			if err := files.SyncDir(filepath.Dir(step.Path)); err != nil {
				return fmt.Errorf("sync %s: %w", filepath.Dir(step.Path), err)
			}
		}
	}

	for _, step := range steps {
		var err error
		switch step.Kind {
		case StepRemove:
			err = removeIfExists(files, step.Path)
		case StepAdopt: // the crash may have come before the group's directory was made
			err = makeDir(files, filepath.Dir(step.To))
			if err == nil {
				err = publish(files, step.Path, step.To)
			}
		case StepSetAside:
			err = files.Rename(step.Path, step.To)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", step, err)
		}
		if dir := filepath.Dir(step.Path); !slices.Contains(changedDirs, dir) {
			changedDirs = append(changedDirs, dir)
		}
	}

	for _, dir := range changedDirs {
		if err := files.SyncDir(dir); err != nil {
			return fmt.Errorf("sync %s: %w", dir, err)
		}
	}
	return nil
}
