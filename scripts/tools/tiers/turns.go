package main

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"
)

// recent defines which commits count as the change under test: those made within this time before
// HEAD. The change cannot be found by comparing with another branch, because a fresh clone
// has none.
const recent = 4 * time.Hour

// turns chooses which long tests get their turn in one run of the gate.
//
// The gate is the script that runs all checks, and it has no time for all long tests. So it runs
// those of the packages that have changed, and a sample of the others. The choice depends only on
// the commit and the working tree, so a failure can be repeated.
type turns struct {
	commit  string
	changed map[string]bool // the folders that have a changed file
	// oneIn is the size of the sample: with 10, it has a tenth of the other tests.
	oneIn uint64
}

// turnsFromGit finds the changed folders. It compares the working tree with the commit $GATE_BASE
// if that is set, and otherwise with the last commit that is not recent.
func turnsFromGit(oneIn uint64) (turns, error) {
	head, err := git("log", "-1", "--format=%H %ct")
	if err != nil {
		return turns{}, err
	}

	committed, err := strconv.ParseInt(head[1], 10, 64)
	if err != nil {
		return turns{}, err
	}

	old, err := git("rev-list", "-1", fmt.Sprint("--min-age=", committed-int64(recent.Seconds())), "HEAD")
	if err != nil {
		return turns{}, err
	}

	base := cmp.Or(os.Getenv("GATE_BASE"), strings.Join(old, ""), "HEAD")
	files, err := git("diff", "--name-only", "--no-renames", base, "--")
	t := turns{commit: head[0], changed: map[string]bool{}, oneIn: oneIn}
	for _, file := range files {
		t.changed[path.Dir(file)] = true
	}
	return t, err
}

func git(args ...string) ([]string, error) {
	command := exec.Command("git", args...)
	command.Stderr = os.Stderr
	out, err := command.Output()
	return strings.Fields(string(out)), err
}

// filter reads lines of the form "PACKAGE NAME" from in, and writes those whose turn it is to out.
// These are the lines of changed packages, and one in t.oneIn of the others.
//
// A change that touches every package must not multiply the gate's time, so the output is limited
// to two in t.oneIn of all lines. With 100 lines and a oneIn of 10, for example, that is 20 lines.
// The lines of changed packages have priority, and if they alone exceed the limit, a sample of them
// is written.
func (t turns) filter(in io.Reader, out io.Writer) error {
	text, err := io.ReadAll(in)
	if err != nil {
		return err
	}

	lines := slices.Collect(strings.Lines(string(text)))
	// Shuffle the lines in an order that depends only on the commit.
	rank := func(line string) string {
		return fmt.Sprintf("%x", sha256.Sum256([]byte(t.commit+line)))
	}
	slices.SortFunc(lines, func(a, b string) int { return cmp.Compare(rank(a), rank(b)) })
	var changed, others []string
	for _, line := range lines {
		if dir, _, _ := strings.Cut(strings.TrimSpace(line), " "); t.changed[path.Clean(dir)] {
			changed = append(changed, line)
		} else {
			others = append(others, line)
		}
	}

	// share divides n by oneIn, rounding up.
	share := func(n int) int { return (n + int(t.oneIn) - 1) / int(t.oneIn) }
	chosen := slices.Concat(changed, others[:share(len(others))])
	chosen = chosen[:min(len(chosen), 2*share(len(lines)))]
	slices.Sort(chosen)
	_, err = io.WriteString(out, strings.Join(chosen, ""))
	return err
}
