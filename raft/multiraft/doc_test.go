package multiraft

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The map in doc.go is how a reader finds a subject, so it must name every source file once, and no file that is gone.
func TestMapOfFilesMatchesTheDirectory(t *testing.T) {
	doc, err := os.ReadFile("doc.go")
	if err != nil {
		t.Fatal(err)
	}
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	listed := map[string]int{}
	for _, line := range regexp.MustCompile(`(?m)^//\t(\w+\.go) `).FindAllStringSubmatch(string(doc), -1) {
		listed[line[1]]++
		if !slices.Contains(files, line[1]) {
			t.Errorf("the map in doc.go names %s, which does not exist", line[1])
		}
	}
	for _, name := range files {
		if name != "doc.go" && !strings.HasSuffix(name, "_test.go") && listed[name] != 1 {
			t.Errorf("%s is on the map in doc.go %d times, want once", name, listed[name])
		}
	}
}
