package repocheck_test

import (
	"cmp"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	testName        = regexp.MustCompile(`\b(?:Test|Fuzz)[A-Z]\w+`)
	testDeclaration = regexp.MustCompile(`(?m)^func (` + testName.String() + `)\(`)
)

const (
	guaranteesPage = "docs/reference/guarantees.md"
	// guaranteeTestsPage has a row for each guarantee, with its first words and its tests.
	guaranteeTestsPage = "integration/guarantees.md"
)

var (
	// guaranteeEntry matches an entry of guaranteesPage, but no assumption, which begins in bold.
	guaranteeEntry = regexp.MustCompile(`(?m)^- ([^*].*)`)
	// guaranteeRow matches a row of guaranteeTestsPage that names a test or a script. The submatch
	// is the quotation.
	guaranteeRow = regexp.MustCompile("(?m)^\\| (.+?)(?: \\.{3})? \\| `(?:Test|Fuzz|scripts/)")
	// linkWithText matches a whole link. The submatch is its text.
	linkWithText = regexp.MustCompile(`\[([^\]]+)\]\([^)]*\)`)
)

func TestEveryGuaranteeHasTests(t *testing.T) {
	page := linkWithText.ReplaceAllString(read(t, guaranteesPage), "$1")
	entries := guaranteeEntry.FindAllStringSubmatch(page, -1)
	rows := guaranteeRow.FindAllStringSubmatch(read(t, guaranteeTestsPage), -1)
	for i := range min(len(entries), len(rows)) {
		if entry, quoted := entries[i][1], rows[i][1]; !strings.HasPrefix(entry, quoted) {
			t.Fatalf("%s has the row %q where %s says %q", guaranteeTestsPage, quoted, guaranteesPage, entry)
		}
	}
	if len(entries) == 0 || len(entries) != len(rows) {
		t.Errorf("%s has %d rows for %d guarantees", guaranteeTestsPage, len(rows), len(entries))
	}
}

// TestPromisesNameTests checks that every test exists which is named for a guarantee, for a known
// gap or in the README. It may be in a nested module, as the tests with a real etcd are.
func TestPromisesNameTests(t *testing.T) {
	declared := map[string]bool{}
	for _, path := range filesOfModule(t) {
		if !strings.HasSuffix(path, "_test.go") {
			continue
		}
		for _, m := range testDeclaration.FindAllStringSubmatch(read(t, path), -1) {
			declared[m[1]] = true
		}
	}
	for _, page := range []string{guaranteeTestsPage, "docs/reference/known-gaps.md", "README.md"} {
		for _, name := range testName.FindAllString(read(t, page), -1) {
			if !declared[name] {
				t.Errorf("%s names %s, which does not exist", page, name)
			}
		}
	}
}

var quotedCode = regexp.MustCompile("(?ms)^```go (\\S+)\n(.*?)^```")

// A block of Go in the manual names the file that it quotes. Its lines must appear there in the
// same order, so they compile.
func TestManualQuotesRealCode(t *testing.T) {
	for _, page := range []string{
		"README.md",
		"docs/embedding.md",
		"docs/reference/library.md",
		"docs/reference/from-hashicorp-raft.md",
	} {
		text, err := os.ReadFile(page)
		check(t, err)
		blocks := quotedCode.FindAllStringSubmatch(string(text), -1)
		if all := strings.Count(string(text), "```go"); all == 0 || len(blocks) != all {
			t.Errorf("%s: %d of %d blocks of Go name their file", page, len(blocks), all)
		}

		for _, block := range blocks {
			source, err := os.ReadFile(block[1])
			check(t, err)
			rest, found := string(source), false
			for line := range strings.Lines(block[2]) {
				_, rest, found = strings.Cut(rest, strings.TrimLeft(line, "\t"))
				if !found {
					t.Errorf("%s quotes a line that %s does not have there: %s", page, block[1], line)
					break
				}
			}
		}
	}
}

var (
	link    = regexp.MustCompile(`\]\(([^)\s:]+)\)`)
	heading = regexp.MustCompile(`(?m)^#+ (.*)`)
	// notInAnchor is what GitHub drops from a heading to make its anchor.
	notInAnchor = regexp.MustCompile(`[^\pL\d_ -]`)
)

func TestLinksLeadSomewhere(t *testing.T) {
	for _, page := range filesOfModule(t) {
		if filepath.Ext(page) != ".md" {
			continue
		}
		for _, m := range link.FindAllStringSubmatch(read(t, page), -1) {
			file, anchor, _ := strings.Cut(m[1], "#")
			target := filepath.Join(filepath.Dir(page), cmp.Or(file, filepath.Base(page)))
			if !leadsSomewhere(t, target, anchor) {
				t.Errorf("%s: the link %s leads nowhere", page, m[1])
			}
		}
	}
}

// knownAnchors has the results of anchors. Most pages are the target of many links.
var knownAnchors = map[string][]string{}

func anchors(t *testing.T, page string) []string {
	list, known := knownAnchors[page]
	if known {
		return list
	}

	text, err := os.ReadFile(page)
	check(t, err)
	for _, m := range heading.FindAllStringSubmatch(string(text), -1) {
		list = append(list, strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-"))
	}
	knownAnchors[page] = list
	return list
}
