// Package cover reports which functions of storage, repair and backup a program has entered.
//
// A function goes by its file and name, as in "mvcc/load.go:Machine.load". The name has no line, so
// a list stays valid after most edits.
package cover

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
)

const module = "flotilla/"

// Roots are the packages that are counted, each with those below it.
var Roots = []string{"mvcc", "snapshotstream", "raft/logstore", "server/backup", "internal/replica/repair"}

// BuildFlags returns the flags of go build for a program with coverage counters. Only atomic
// counters can be written while a program runs, and only if its main package is instrumented too.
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

// parse reads the output of "covdata func" and "covdata textfmt", and reports for each function
// whether it was entered. The blocks are needed for functions without statements, which always show
// 0 %.
func parse(functions, blocks string) map[string]bool {
	ran := map[string]bool{}                  // by "FILE:LINE:"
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
