// Package cover reports which functions of storage, repair and backup were called during a chaos
// run. The nodes are built with Go's coverage counters (BuildFlags), and write those into a
// directory. Read evaluates the directory with "go tool covdata".
//
// A function is identified by its file and name, as in "mvcc/load.go:Machine.load". That contains
// no line number, so a list of functions stays valid after most edits.
package cover

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
)

const module = "flotilla/"

// Roots are the packages whose functions are counted, together with their subpackages.
var Roots = []string{"mvcc", "snapshotstream", "raft/logstore", "server/backup", "internal/replica/repair"}

// BuildFlags returns the flags of go build for a node with coverage counters. A node must be able
// to save its counters while it is running. Go allows that only with -covermode=atomic, and only if
// the main package, cmd/flotilla, is instrumented too.
func BuildFlags() []string {
	packages := module + "cmd/flotilla"
	for _, root := range Roots {
		packages += "," + module + root + "/..."
	}
	return []string{"-tags=crashpoints,coverage", "-covermode=atomic", "-coverpkg=" + packages}
}

// Read reports for each counted function whether any process has entered it, according to the
// counters in dir.
func Read(ctx context.Context, dir string) (map[string]bool, error) {
	functions, err := exec.CommandContext(ctx, "go", "tool", "covdata", "func", "-i", dir).CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("read the functions in %s: %w: %s", dir, err, functions)
	}
	blocks, err := exec.CommandContext(
		ctx, "go", "tool", "covdata", "textfmt", "-i", dir, "-o", "/dev/stdout",
	).CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("read the blocks in %s: %w: %s", dir, err, blocks)
	}
	return parse(string(functions), string(blocks)), nil
}

// parse reports for each function whether it was entered. functions is the output of "covdata
// func", which gives the percentage of each function's statements that have run. That is always 0%
// for a function with an empty body. So parse also needs blocks, the output of "covdata textfmt",
// which says how often each block of code has run.
func parse(functions, blocks string) map[string]bool {
	// The lines of the two inputs have the formats that are noted at the loops.
	ran := map[string]bool{}                  // the keys are "FILE:LINE:"
	for line := range strings.Lines(blocks) { // FILE:LINE.COLUMN,LINE.COLUMN STATEMENTS COUNT
		file, rest, _ := strings.Cut(line, ":")
		// A block with a count above 0 has run. Note its first line.
		if first, _, ok := strings.Cut(rest, "."); ok && !strings.HasSuffix(line, " 0\n") {
			ran[file+":"+first+":"] = true
		}
	}
	entered := map[string]bool{}
	for line := range strings.Lines(functions) { // FILE:LINE: NAME PERCENT
		if f := strings.Fields(line); len(f) == 3 && strings.HasPrefix(line, module) {
			file, _, _ := strings.Cut(strings.TrimPrefix(f[0], module), ":")
			name := file + ":" + strings.TrimPrefix(f[1], "*")
			// A function was entered if it has some coverage, or if a block that begins on its
			// first line has run.
			entered[name] = entered[name] || f[2] != "0.0%" || ran[f[0]]
		}
	}
	return entered
}
