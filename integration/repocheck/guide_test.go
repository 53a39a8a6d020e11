package repocheck_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const (
	// guideWords is an hour of reading, at 220 words a minute. No page may take more than pageWords
	// of it.
	guideWords = 13200
	pageWords  = 1600
)

// lookUpFrom has the heading from which a page of the guide is searched and no longer read.
var lookUpFrom = map[string]string{
	"docs/upgrading.md":       "## Versions",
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
		guide += words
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

// release matches a number like that of a release. It also takes the unit of a measurement, so that
// those can be distinguished.
var release = regexp.MustCompile(`(?:[\s(]v?0\.[1-6]|(?i:before|since|from)\s(?:version\s)?0\.7)(\.?\d|(?: to [\d.]+)?\s?(?:%|(?:[mµ]?s|cores?|[KMG]iB)\b))?`)

// A new user has no old nodes, and one who upgrades must find all that concerns them on one page.
func TestOldVersionsAreNamedOnOnePage(t *testing.T) {
	commands := regexp.MustCompile("(?s)```.*?```|<!--.*?-->")
	for _, page := range glob(t, "README.md", "docs/*.md", "docs/reference/*.md") {
		if page == "docs/upgrading.md" {
			continue
		}
		text := commands.ReplaceAllString(read(t, page), "")
		for _, at := range release.FindAllStringSubmatchIndex(text, -1) {
			if measured := at[2] >= 0; !measured {
				t.Errorf("%s: %q belongs in docs/upgrading.md", page, text[max(0, at[0]-50):at[1]])
			}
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
