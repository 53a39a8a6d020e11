package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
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

func TestChangedPackagesRunAndTheOthersTakeTurns(t *testing.T) {
	var all strings.Builder
	for i := range 40 {
		fmt.Fprintf(&all, "p%d search%d\n", i/4, i)
	}

	choose := func(commit int, changed map[string]bool) string {
		var out strings.Builder
		err := (turns{fmt.Sprint(commit), changed, 4}).filter(strings.NewReader(all.String()), &out)
		if err != nil {
			t.Fatal(err)
		}
		return out.String()
	}
	seen := map[string]bool{}
	for commit := range 30 {
		chosen := choose(commit, map[string]bool{"p3": true})
		if strings.Count(chosen, "p3 ") != 4 || strings.Count(chosen, "\n") != 4+9 {
			t.Fatalf("commit %d has chosen\n%s", commit, chosen)
		}
		for line := range strings.Lines(chosen) {
			seen[line] = true
		}
	}

	if len(seen) != 40 {
		t.Errorf("only %d of 40 searches had a turn", len(seen))
	}
	most := map[string]bool{}
	for i := range 7 {
		most[fmt.Sprint("p", i)] = true
	}
	if n := strings.Count(choose(0, most), "\n"); n != 20 {
		t.Errorf("a wide change runs %d searches, want half", n)
	}
}
