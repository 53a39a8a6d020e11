package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"flotilla/integration/chaos/clock"
	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/cover"
	"flotilla/integration/chaos/schedule"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/mutant"
	"flotilla/internal/testutil/testenv"
)

// The names of files in a run's folder. workDir is a directory whose contents matter only while the
// run lasts, or if it has failed. programFile in it is the program under test, and releaseFile is
// the release from which a run upgrades.
const (
	workDir     = "work"
	programFile = "program"
	releaseFile = "release"
)

// build puts the program under test, the subject, into dir. That is flotilla, or etcd for
// comparison.
//
// Some runs need flotilla with changed source files, which go build takes from an overlay
// (writeOverlay). Clock faults need a clock that the run can shift. A planted fault (o.plant) is a
// deliberate bug, which proves that the run's checks find such bugs.
//
// A run that tests an upgrade begins with the last release, so build puts that into dir too.
func build(ctx context.Context, o options, dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := buildProgram(ctx, o, dir); err != nil {
		return err
	}
	if !o.has(schedule.Upgrade) {
		return nil
	}

	// A shallow clone may lack the release's commit.
	if exec.CommandContext(ctx, "git", "-C", o.source, "cat-file", "-e", lastReleaseCommit+"^{commit}").Run() != nil {
		return ctx.Err() // not a failure: the run notices, and reports that it skips the upgrade
	}

	release, err := buildRelease(ctx, o.source, lastReleaseCommit)
	if err != nil {
		return fmt.Errorf("build version %s: %w", lastRelease, err)
	}
	return os.Symlink(release, filepath.Join(dir, releaseFile))
}

// buildProgram puts the program under test into dir. It copies a prebuilt one if that suits the
// run, and compiles one otherwise.
func buildProgram(ctx context.Context, o options, dir string) error {
	prebuilt := o.program
	// A planted fault, coverage and clock faults each need a special build. Other runs of flotilla
	// can use the program that the environment variable CRASHPOINTS_BIN names.
	patched := o.plant != "" || o.cover || o.has(schedule.ClockJump) || o.has(schedule.ClockDrift)
	if !patched && o.subject != cluster.Etcd {
		prebuilt = cmp.Or(prebuilt, os.Getenv("CRASHPOINTS_BIN"))
	}
	if prebuilt != "" {
		content, err := os.ReadFile(prebuilt)
		if err != nil {
			return err
		}
		return os.WriteFile(filepath.Join(dir, programFile), content, 0o700)
	}

	fmt.Printf("building %s; the first time takes minutes\n", o.subject)
	if o.subject == cluster.Etcd {
		return linkEtcd(o.source, filepath.Join(dir, programFile))
	}

	overlay, err := writeOverlay(ctx, o, filepath.Join(dir, "overlay"))
	if err != nil {
		return err
	}

	flags := []string{"-tags=crashpoints"}
	if o.cover {
		flags = cover.BuildFlags()
	}
	return compile(ctx, o.source, filepath.Join(dir, programFile), append(flags, "-overlay="+overlay)...)
}

func compile(ctx context.Context, source, out string, flags ...string) error {
	args := append([]string{"build", "-C", source, "-buildvcs=false", "-ldflags=-w", "-o", out}, flags...)
	_, err := testbed.Output(exec.CommandContext(ctx, "go", append(args, testenv.ProgramPackage)...))
	return err
}

// linkEtcd builds etcd, and creates link as a symbolic link to the binary. It builds in the module
// integration/etcd, whose go.mod lists etcd as a tool.
func linkEtcd(source, link string) error {
	path, err := testbed.NewProgram("etcd", func() (string, error) {
		return testbed.Build("go.etcd.io/etcd/server/v3", "-C", filepath.Join(source, "integration", "etcd"))
	}).Path()
	if err != nil {
		return err
	}
	return os.Symlink(path, link)
}

// writeOverlay writes the patched source files for clock faults and for the planted fault into dir.
// It also writes their index, a JSON file that maps each source file to its replacement. It returns
// the path of the index, for go build's flag -overlay.
func writeOverlay(ctx context.Context, o options, dir string) (string, error) {
	overlay := struct{ Replace map[string]string }{map[string]string{}}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	if o.has(schedule.ClockJump) || o.has(schedule.ClockDrift) {
		// clock.Overlay writes the clock's patches and an index of its own, and returns the flag
		// that names that index. Read the index, so that the planted fault can be added to it.
		flag, err := clock.Overlay(ctx, dir)
		if err != nil {
			return "", fmt.Errorf("%w; or add -clock to --faults", err)
		}
		index, err := os.ReadFile(strings.TrimPrefix(flag, "-overlay="))
		if err != nil {
			return "", err
		}
		if err := json.Unmarshal(index, &overlay); err != nil {
			return "", err
		}
	}

	if o.plant != "" {
		// Package mutant has a table of deliberate bugs. Apply the row that belongs to this fault.
		row, _ := mutant.Find(plants[o.plant].row)
		patched, err := mutant.Plant(os.DirFS(o.source), []mutant.Mutant{row})
		if err != nil {
			return "", err
		}
		for file, text := range patched {
			path := filepath.Join(dir, strings.ReplaceAll(file, "/", "-")+".txt")
			if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
				return "", err
			}
			overlay.Replace[filepath.Join(o.source, file)] = path
		}
	}

	index, err := json.Marshal(overlay)
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "all.json")
	return path, os.WriteFile(path, index, 0o644)
}

// buildRelease returns the path of the program built from a commit. That program never changes, so
// it is cached in the folder bin below source, the root of the repository.
func buildRelease(ctx context.Context, source, commit string) (string, error) {
	path := filepath.Join(source, "bin", "flotilla-"+commit)
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}

	tree, err := os.MkdirTemp("", "flotilla-"+commit+"-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(tree)

	archive := filepath.Join(tree, "source.tar")
	_, err = testbed.Output(exec.CommandContext(ctx, "git", "-C", source, "archive", "-o", archive, commit))
	if err != nil {
		return "", err
	}
	if _, err := testbed.Output(exec.CommandContext(ctx, "tar", "-xf", archive, "-C", tree)); err != nil {
		return "", err
	}

	// Build under another name and then rename, so that a concurrent run never finds a partial file
	// at path.
	partial := fmt.Sprintf("%s.%d", path, os.Getpid())
	if err := compile(ctx, tree, partial); err != nil {
		return "", err
	}
	return path, os.Rename(partial, path)
}
