package mutant

import (
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

var module = os.DirFS("../../..")

func TestCleanTextsStandOnce(t *testing.T) {
	checkPlanted(t, All())
	checkPlanted(t, Lies())
}

func checkPlanted(t *testing.T, faults []Mutant) {
	patched, err := Plant(module, faults)
	if err != nil {
		t.Error(err)
	}
	for file, text := range patched {
		_, err := parser.ParseFile(token.NewFileSet(), file, text, parser.SkipObjectResolution)
		if err != nil {
			t.Errorf("with faults planted: %v", err)
		}
	}
}

func TestRowsAreComplete(t *testing.T) {
	seen := map[Name]bool{}
	for i, m := range slices.Concat(All(), Lies()) {
		if seen[m.Name] || m.Name == "" || m.Breaks == "" {
			t.Errorf("%q needs a name of its own and a description", m.Name)
		}
		seen[m.Name] = true
		if !slices.ContainsFunc(m.Edits, func(e Edit) bool { return strings.Contains(e.Faulty, switchWord) }) {
			t.Errorf("%s: no edit uses %s", m.Name, switchWord)
		}
		if slices.ContainsFunc(m.Edits, func(e Edit) bool { return strings.Contains(e.Clean, "//") }) {
			t.Errorf("%s: a clean text holds a comment", m.Name)
		}
		if isLie := i >= len(All()); !isLie && !testExists(m.Killer) {
			t.Errorf("%s: there is no test %q", m.Name, m.Killer)
		}
	}
}

// A test finds only the fault that it was written for. What a search finds shows how well it would
// find the faults that nobody has thought of.
func TestEachFaultOfTheCoreIsSearchedOrSaysWhyNot(t *testing.T) {
	for _, m := range slices.Concat(coreFaults, coreRaceFaults, offerFaults) {
		if isSearched := m.Also&^ByTranscripts != 0; isSearched == (m.Unsearched != "") {
			t.Errorf("%s needs either a search in Also, or a reason in Unsearched", m.Name)
		}
	}
}

func testExists(killer string) bool {
	pkg, test, _ := strings.Cut(killer, " ")
	test, _, _ = strings.Cut(test, "/")
	files, _ := fs.Glob(module, path.Join(pkg, "*_test.go"))
	return slices.ContainsFunc(files, func(file string) bool {
		text, err := fs.ReadFile(module, file)
		return err == nil && strings.Contains(string(text), "func "+test+"(")
	})
}

func TestPlantRefusesEditsThatDoNotFit(t *testing.T) {
	files := fstest.MapFS{"a.go": {Data: []byte("package a\nvar x, y = 1 < 2, 1 < 3\n")}}
	for name, edits := range map[Name][]Edit{
		"moved":       {{"b.go", "1 < 2", "FAULT"}},
		"rewritten":   {{"a.go", "1 < 4", "FAULT"}},
		"ambiguous":   {{"a.go", "1 <", "FAULT"}},
		"overlapping": {{"a.go", "1 < 2", "FAULT"}, {"a.go", "< 2", "FAULT"}},
	} {
		if _, err := Plant(files, []Mutant{{Name: name, Edits: edits}}); err == nil {
			t.Errorf("%s: planted", name)
		}
	}
}
