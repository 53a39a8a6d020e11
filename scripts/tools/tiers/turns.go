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

// recent is how far back from HEAD a commit counts as a part of the change. A fresh clone has no
// other branch to compare with.
const recent = 4 * time.Hour

// turns chooses which long searches get their turn in one run of the gate, which has no time for
// all. The choice depends only on the commit and the working tree, so a failure can be repeated.
type turns struct {
	commit  string
	changed map[string]bool // folders
	oneIn   uint64
}

// turnsFromGit compares the working tree with $GATE_BASE, or with the last commit that is
// not recent.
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

// filter copies from in to out the lines of changed packages, and one in t.oneIn of the others. A
// change that touches everything must not multiply the gate's time, so the output is limited to
// twice that share of all lines. Changed packages come first, and take turns too if they exceed
// the limit.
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

	share := func(n int) int { return (n + int(t.oneIn) - 1) / int(t.oneIn) }
	chosen := slices.Concat(changed, others[:share(len(others))])
	chosen = chosen[:min(len(chosen), 2*share(len(lines)))]
	slices.Sort(chosen)
	_, err = io.WriteString(out, strings.Join(chosen, ""))
	return err
}
