package repocheck_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"flotilla/internal/format/level"
)

const (
	// guideWords is an hour of reading, at 220 words a minute. No page may take more than pageWords
	// of it.
	guideWords = 13200
	pageWords  = 1600
	// embeddersPage is no part of that hour, because an operator does not read it, and an embedder
	// needs little else. It keeps the limit for a page.
	embeddersPage = "docs/embedding.md"
)

// lookUpFrom has the heading from which a page of the guide is searched and no longer read.
var lookUpFrom = map[string]string{
	"docs/concepts.md":        "## Glossary",
	"docs/troubleshooting.md": "## Errors of etcd clients",
}

var (
	notRead = regexp.MustCompile("<!--.*-->|```.*")
	word    = regexp.MustCompile(`\S*[\pL\d]\S*`)
)

func TestGuideTakesAnHour(t *testing.T) {
	const advice = "cut what changes no reader's action, and what another page says; do not compress sentences"
	guide := 0
	for _, page := range filesOfModule(t) {
		if filepath.Dir(page) != "docs" || filepath.Ext(page) != ".md" {
			continue
		}

		text := read(t, page)
		if heading, ok := lookUpFrom[page]; ok {
			text, _, _ = strings.Cut(text, "\n"+heading+"\n")
		}

		words := len(word.FindAllString(notRead.ReplaceAllString(text, ""), -1))
		if page != embeddersPage {
			guide += words
		}
		if words > pageWords {
			t.Errorf("%s has %d words to read, and may have %d: %s", page, words, pageWords, advice)
		}
	}

	if guide == 0 || guide > guideWords {
		t.Errorf("the guide has %d words to read, and may have %d: %s", guide, guideWords, advice)
	}
}

func TestEveryPageIsInTheContents(t *testing.T) {
	contents := read(t, "docs/README.md")
	for _, page := range glob(t, "docs/*.md", "docs/*/*.md") {
		if page != "docs/README.md" && !strings.Contains(contents, "("+strings.TrimPrefix(page, "docs/")) {
			t.Errorf("docs/README.md does not list %s", page)
		}
	}
}

var issuing = regexp.MustCompile(`cert (?:node|client) --ca .*`)

// Whoever copies a command without --validity gets a node or a tenant that stops after 90 days.
func TestGuideChoosesEveryValidity(t *testing.T) {
	for _, path := range glob(t, "README.md", "docs/*.md", "deploy/*.yaml") {
		text := notRead.ReplaceAllString(read(t, path), "")
		for _, command := range issuing.FindAllString(text, -1) {
			if !strings.Contains(command, "--validity") {
				t.Errorf("%s: %q needs --validity", path, command)
			}
		}
	}
}

// changelogPage has all that concerns older releases and upgrade levels.
const changelogPage = "docs/reference/changelog.md"

// mayNameOldVersions lists the pages on upgrades, and those whose figures name the release that
// they were measured on.
var mayNameOldVersions = []string{
	"docs/upgrading.md",
	changelogPage,
	performancePage,
	"docs/reference/sizing.md",
}

// besideCode lists the names of the files on formats and designs, which may name old versions too.
var besideCode = []string{"FORMAT.md", "DESIGN.md"}

var (
	// notProse matches code, comments and the targets of links.
	notProse = regexp.MustCompile("(?s:```.*?```|<!--.*?-->)|`[^`\n]*`|" + `\]\([^)\s]*\)`)
	// versionNumber matches a number like that of a release, as its first submatch. The second is
	// the unit that makes it a measurement, perhaps after further numbers.
	versionNumber = regexp.MustCompile(
		`(?:^|[\s(\[*])v?(0\.\d+)((?: (?:to|/) [\d.]+)*\s?(?:%|(?:[mµ]?s|cores?|[KMG]i?B)\b))?`)
	levelNumber = regexp.MustCompile(`(?i)\blevels?\s\d+`)
)

// oldVersionsIn returns the older releases and the upgrade levels that the prose of a page names.
func oldVersionsIn(page string) (named []string) {
	var older []string
	for l := level.Base; l < level.Top; l++ {
		older = append(older, l.Release())
	}

	prose := notProse.ReplaceAllString(page, "")
	for _, m := range versionNumber.FindAllStringSubmatch(prose, -1) {
		number, unit := m[1], m[2]
		if unit == "" && slices.Contains(older, number) {
			named = append(named, number)
		}
	}
	return append(named, levelNumber.FindAllString(prose, -1)...)
}

func TestOldVersionsAreToldFromMeasurements(t *testing.T) {
	for text, want := range map[string]string{
		"a version before 0.8, or\n0.1.":              "0.8, 0.1",
		"| flotilla | 0.7 | (v0.3) |":                 "0.7, 0.3",
		"From [upgrade level](a.md#b) 3 on":           "level 3",
		"at level\n9":                                 "level\n9",
		"0.4 s, 0.1 % loss, 0.2 to 0.5 ms, 0.6 GiB":   "",
		"0.7 / 0.8 MB/s at 10.0.0.1, by etcd3 0.12":   "",
		"`ratio >= 0.8`\n```\nsleep 0.5\n```":         "",
		"this is " + level.Top.Release() + " at last": "",
	} {
		if got := strings.Join(oldVersionsIn(text), ", "); got != want {
			t.Errorf("%q names %q, want %q", text, got, want)
		}
	}
}

// A new user has no old nodes, and one who upgrades must find all that concerns them on one page.
func TestOldVersionsAreNamedOnOnePage(t *testing.T) {
	for _, page := range filesOfModule(t) {
		isExempt := slices.ContainsFunc(mayNameOldVersions, func(prefix string) bool {
			return strings.HasPrefix(page, prefix)
		})
		if filepath.Ext(page) != ".md" || isExempt || slices.Contains(besideCode, filepath.Base(page)) {
			continue
		}
		if named := oldVersionsIn(read(t, page)); len(named) > 0 {
			t.Errorf("%s names %q: that belongs in %s", page, named, changelogPage)
		}
	}
}

var pagePath = regexp.MustCompile(`\b(docs/[\w/.-]+\.md)(?:#([\w-]+))?`)

// Messages, alerts, comments and scripts send people to pages, and no link checker sees those.
func TestPagesNamedElsewhereExist(t *testing.T) {
	named := map[string]bool{}
	for _, path := range filesOfModule(t) {
		if strings.HasSuffix(path, "_test.go") || strings.Contains(path, "testdata/") {
			continue
		}
		text := read(t, path)
		for line := range strings.Lines(text) {
			if !strings.Contains(line, "docs/") {
				continue
			}
			for _, m := range pagePath.FindAllStringSubmatch(line, -1) {
				if !named[m[0]] && !leadsSomewhere(t, m[1], m[2]) {
					t.Errorf("%s names %s, which does not exist", path, m[0])
					continue
				}
				named[m[0]] = true
			}
		}
	}
	if len(named) == 0 {
		t.Error("found no file that names a page")
	}
}

func leadsSomewhere(t *testing.T, path, anchor string) bool {
	_, err := os.Stat(path)
	return err == nil && (anchor == "" || slices.Contains(anchors(t, path), anchor))
}

// filesOfModule leaves out hidden folders other than .ci, built packages, and files too large to be
// sources.
func filesOfModule(t *testing.T) (paths []string) {
	check(t, filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && (path == "dist" || path[0] == '.' && path != "." && path != ".ci") {
			return fs.SkipDir
		}
		if info, err := entry.Info(); err == nil && info.Mode().IsRegular() && info.Size() < 1<<20 {
			paths = append(paths, path)
		}
		return nil
	}))
	return paths
}

func glob(t *testing.T, patterns ...string) (paths []string) {
	for _, pattern := range patterns {
		found, err := filepath.Glob(pattern)
		if err != nil || len(found) == 0 {
			t.Fatalf("nothing matches %s: %v", pattern, err)
		}
		paths = append(paths, found...)
	}
	return paths
}

func read(t *testing.T, path string) string {
	text, err := os.ReadFile(path)
	check(t, err)
	return string(text)
}
