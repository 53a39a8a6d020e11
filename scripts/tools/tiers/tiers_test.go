package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestReportFailsForATestThatDidNotRun(t *testing.T) {
	for _, c := range []struct {
		name, constraint, action string
		ok                       bool
	}{
		{"passed", "", "pass", true},
		{"failed", "", "fail", false},
		{"skipped", "", "skip", false},
		{"left to its turn", "e2e", leftToItsTurn, true},
		{"in no step", "e2e", "", false},
		{"only under the race detector", "race", "", false},
		{"misspelt tag", "e2f", "", false},
		{"in a tier that was not asked for", "e2e && long", "", true},
		{"run by hand", "manual", "", true},
	} {
		root, source := t.TempDir(), "package p\n\nfunc TestX(t *testing.T) {}\n"
		if c.constraint != "" {
			source = "//go:build " + c.constraint + "\n\n" + source
		}
		if err := os.WriteFile(filepath.Join(root, "x_test.go"), []byte(source), 0o600); err != nil {
			t.Fatal(err)
		}
		tests, err := findTests(root)
		if err != nil || len(tests) != 1 {
			t.Fatalf("found %v: %v", tests, err)
		}
		events := fmt.Sprintf(`{"Action":%q,"Package":"flotilla","Test":"TestX"}`, c.action)
		if err := report(strings.NewReader(events), tests, []string{"e2e"}, io.Discard); (err == nil) != c.ok {
			t.Errorf("%s: got %v", c.name, err)
		}
	}
}

func TestOnlyFailuresAreShown(t *testing.T) {
	const events = `{"Action":"output","Package":"p","Test":"TestGood","Output":"good\n"}
{"Action":"output","Package":"p","Test":"TestBad","Output":"bad\n"}
{"Action":"output","Package":"p","Test":"TestHung","Output":"hung\n"}
{"Action":"pass","Package":"p","Test":"TestGood"}
{"Action":"fail","Package":"p","Test":"TestBad"}
{"Action":"fail","Package":"p"}
{"Action":"build-output","ImportPath":"q","Output":"syntax error\n"}
no JSON
`
	var kept, shown strings.Builder
	if err := printEvents(strings.NewReader(events), &kept, &shown); err != nil {
		t.Fatal(err)
	}
	if shown.String() != "bad\nhung\nsyntax error\nno JSON\n" || strings.Count(kept.String(), "\n") != 2 {
		t.Errorf("shown:\n%s\nkept:\n%s", &shown, &kept)
	}
}

// forty returns four lines for each of the packages p0 to p9.
func forty() (lines []string) {
	for i := range 40 {
		lines = append(lines, fmt.Sprintf("p%d Test%d", i/4, i))
	}
	return lines
}

// at returns the turns of a commit that has changed these packages.
func at(commit int, changed ...string) turns {
	t := turns{commit: fmt.Sprint(commit), changed: map[string]bool{}}
	for _, dir := range changed {
		t.changed[dir] = true
	}
	return t
}

// countOf returns how many of the lines belong to a package.
func countOf(lines []string, dir string) (n int) {
	for _, line := range lines {
		if packageOf(line) == dir {
			n++
		}
	}
	return n
}

func TestChangedPackagesRunAndTheOthersTakeTurns(t *testing.T) {
	seen := map[string]bool{}
	for commit := range 30 {
		chosen := at(commit, "p3").sample(forty(), 4)
		if countOf(chosen, "p3") != 4 || len(chosen) != 4+9 {
			t.Fatalf("commit %d has chosen %q", commit, chosen)
		}
		for _, line := range chosen {
			seen[line] = true
		}
	}

	if len(seen) != 40 {
		t.Errorf("only %d of 40 searches had a turn", len(seen))
	}
	wide := at(0, "p0", "p1", "p2", "p3", "p4", "p5", "p6")
	if n := len(wide.sample(forty(), 4)); n != 20 {
		t.Errorf("a wide change runs %d searches, want half", n)
	}
}

func TestADrawStaysInOnePackageAndPrefersAChangedOne(t *testing.T) {
	const commits = 1000
	seen := map[string]bool{}
	ofChanged := 0
	for commit := range commits {
		chosen := at(commit, "p3").draw(forty(), 3)
		if len(chosen) != 3 || countOf(chosen, packageOf(chosen[0])) != 3 {
			t.Fatalf("commit %d has drawn %q", commit, chosen)
		}
		for _, line := range chosen {
			seen[line] = true
		}
		if packageOf(chosen[0]) == "p3" {
			ofChanged++
		}
	}

	if len(seen) != 40 || ofChanged < commits*2/3 {
		t.Errorf("%d of 40 lines had a turn, and %d of %d draws the changed package", len(seen), ofChanged, commits)
	}
}

func TestReportCountsWhatTheRotaHasLeftOut(t *testing.T) {
	var events, out strings.Builder
	chosen, err := at(1).rota(forty(), 4, regexp.MustCompile("^p0 "), &events)
	if err != nil || countOf(chosen, "p0") != 4 || len(chosen) != 4+9 {
		t.Fatalf("has chosen %q: %v", chosen, err)
	}

	// A test that was left out may still run, because a test of another package has its name.
	ran := forty()[4]
	if slices.Contains(chosen, ran) {
		t.Fatalf("%s was not left out", ran)
	}
	for _, line := range append(chosen, ran) {
		dir, name, _ := strings.Cut(line, " ")
		fmt.Fprintf(&events, `{"Action":"pass","Package":"flotilla/%s","Test":%q}`+"\n", dir, name)
	}
	err = report(strings.NewReader(events.String()), nil, nil, &out)
	if err != nil || !strings.HasSuffix(out.String(), "14 passed, 0 failed, 26 left to their turn\n") {
		t.Errorf("%v:\n%s", err, &out)
	}
}
