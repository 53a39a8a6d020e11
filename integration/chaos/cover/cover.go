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
var Roots = []string{"mvcc", "snapshotstream", "raft/logstore", "server/backup", "internal/host/replica/repair"}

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
	convert := exec.CommandContext(ctx, "go", "tool", "covdata", "textfmt", "-i", dir, "-o", "/dev/stdout")
	blocks, err := convert.CombinedOutput()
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
	ran := linesThatRan(blocks)
	entered := map[string]bool{}
	for line := range strings.Lines(functions) {
		// A line has the form "FILE:LINE: NAME PERCENT".
		fields := strings.Fields(line)
		if len(fields) != 3 || !strings.HasPrefix(line, module) {
			continue
		}
		position, function, percent := fields[0], fields[1], fields[2]
		file, _, _ := strings.Cut(strings.TrimPrefix(position, module), ":")
		name := file + ":" + strings.TrimPrefix(function, "*")
		// A function was entered if it has some coverage, or if a block that begins on its first
		// line has run.
		entered[name] = entered[name] || percent != "0.0%" || ran[position]
	}
	return entered
}

// linesThatRan returns the first line of each block that has run, in the form "FILE:LINE:".
func linesThatRan(blocks string) map[string]bool {
	ran := map[string]bool{}
	for line := range strings.Lines(blocks) {
		// A line has the form "FILE:LINE.COLUMN,LINE.COLUMN STATEMENTS COUNT".
		file, rest, _ := strings.Cut(line, ":")
		firstLine, _, isBlock := strings.Cut(rest, ".")
		countIsZero := strings.HasSuffix(line, " 0\n")
		if isBlock && !countIsZero {
			ran[file+":"+firstLine+":"] = true
		}
	}
	return ran
}
