package main

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path"
	"regexp"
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
	changed map[string]bool // the changed files, and their folders
}

// turnsFromGit finds what has changed. It compares the working tree with the commit $GATE_BASE if
// that is set, and otherwise with the last commit that is not recent.
func turnsFromGit() (turns, error) {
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
	t := turns{commit: head[0], changed: map[string]bool{}}
	for _, file := range files {
		t.changed[file] = true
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

// shuffle divides lines of the form "PACKAGE NAME" into those of changed packages and the others.
// Each part is in an order that depends only on the commit.
func (t turns) shuffle(lines []string) (changed, others []string) {
	rank := func(line string) string {
		return fmt.Sprintf("%x", sha256.Sum256([]byte(t.commit+line)))
	}
	byRank := func(a, b string) int { return cmp.Compare(rank(a), rank(b)) }
	for _, line := range slices.SortedFunc(slices.Values(lines), byRank) {
		if t.changed[packageOf(line)] {
			changed = append(changed, line)
		} else {
			others = append(others, line)
		}
	}
	return changed, others
}

// packageOf returns the folder that a line begins with.
func packageOf(line string) string {
	dir, _, _ := strings.Cut(line, " ")
	return path.Clean(dir)
}

// sample returns the lines of changed packages, and one in oneIn of the others.
//
// A change that touches every package must not multiply the gate's time, so the result is limited
// to two in oneIn of all lines. With 100 lines and a oneIn of 10, for example, that is 20 lines.
// The lines of changed packages have priority, and if they alone exceed the limit, a sample of them
// is returned.
func (t turns) sample(lines []string, oneIn int) []string {
	// share divides n by oneIn, rounding up.
	share := func(n int) int { return (n + oneIn - 1) / oneIn }
	changed, others := t.shuffle(lines)
	chosen := slices.Concat(changed, others[:share(len(others))])
	return chosen[:min(len(chosen), 2*share(len(lines)))]
}

// draw returns at most n lines, all of one package. It is for checks whose cost lies in building a
// program for each package. The package is drawn in proportion to its lines. For three in four
// commits it is a changed one, if there is any, and for the fourth it may be any.
func (t turns) draw(lines []string, n int) []string {
	changed, others := t.shuffle(lines)
	pool := slices.Concat(changed, others)
	hash := sha256.Sum256([]byte(t.commit))
	if len(changed) > 0 && hash[0]%4 != 0 {
		pool = changed
	}
	if len(pool) == 0 {
		return nil
	}

	drawn := packageOf(pool[binary.BigEndian.Uint64(hash[1:])%uint64(len(pool))])
	chosen := slices.DeleteFunc(pool, func(line string) bool { return packageOf(line) != drawn })
	return chosen[:min(len(chosen), n)]
}

// rota is sample for tests that no other step runs. Each line is "PACKAGE TEST", or "FILE NAME" for
// a script or a page that a test plays. rota returns the lines that match always, and a sample of
// the rest. For each test that it leaves out it writes an event to results, so that report can tell
// that test from a forgotten one.
func (t turns) rota(lines []string, oneIn int, always *regexp.Regexp, results io.Writer) ([]string, error) {
	rest := slices.DeleteFunc(slices.Clone(lines), always.MatchString)
	sampled := t.sample(rest, oneIn)
	var chosen []string
	for _, line := range lines {
		if always.MatchString(line) || slices.Contains(sampled, line) {
			chosen = append(chosen, line)
			continue
		}

		dir, name, _ := strings.Cut(line, " ")
		if path.Ext(dir) != "" {
			dir = path.Dir(dir)
		}
		left := event{Action: leftToItsTurn, Package: test{dir: dir}.pkg(), Test: name}
		// Encode makes a single write, so several processes may append to the file.
		if err := json.NewEncoder(results).Encode(left); err != nil {
			return nil, err
		}
	}
	return chosen, nil
}
