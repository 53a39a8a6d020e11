package manual

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"flotilla/internal/admin/status/findings"
)

func TestFind(t *testing.T) {
	m := Embedded()
	for query, want := range map[string]string{
		"disk":                           "disk",
		"flotillanoleader":               "group_leaderless",
		"FlotillaScrubFails":             "FlotillaScrubFails",
		" Lost\n quorum ":                "Lost quorum",
		"space exceeded":                 "database space exceeded",
		"docs/reference/metrics.md":      "Metrics",
		"docs/reference/metrics.md#gone": "Metrics",

		"http://localhost:7480/docs/troubleshooting.md#node_down":                                 "node_down",
		`{"error":"rpc error: code = PermissionDenied desc = flotilla: keyspace a is suspended"}`: "keyspace_suspended",

		"":                "",
		"xyzzy trouble":   "",
		"???":             "",
		"docs/nowhere.md": "",
		"docs/troubleshooting.md#a_later_finding": "",
	} {
		var titles []string
		for _, s := range m.Find(query).Best {
			titles = append(titles, s.Title)
		}
		if got := strings.Join(titles, ", "); got != want {
			t.Errorf("%q finds %q, want %q", query, got, want)
		}
	}
}

func TestFindKnowsTheWordsOfEtcdOperators(t *testing.T) {
	m := Embedded()
	for title, queries := range map[string][]string{
		"database space exceeded": {"NOSPACE"},
		"A tenant is full":        {"defrag", "db size"},
		"A tenant is slow":        {"hot key", "polling", "noisy neighbor"},
		"Lost quorum":             {"force-new-cluster", "quorum loss"},
		"too many requests":       {"rate limit"},
		"Collect a debug bundle":  {"support bundle"},
		"no reachable node":       {"no reachable node can serve this keyspace: start its nodes", "no node in reach can serve this keyspace: start its nodes"},
	} {
		for _, query := range queries {
			a := m.Find(query)
			if !slices.ContainsFunc(slices.Concat(a.Best, a.Further), func(s *Section) bool {
				return s.Title == title
			}) {
				t.Errorf("%q does not find %q", query, title)
			}
		}
	}
}

func TestSectionIsReadableInATerminal(t *testing.T) {
	text := Embedded().Find("lost quorum").Best[0].Text
	for part, want := range map[string]bool{
		"cluster recover --gone": true,
		"(docs/disasters.md#":    true,
		"](":                     false,
		"<!--":                   false,
		"```":                    false,
		"debug bundle":           false,
	} {
		if strings.Contains(text, part) != want {
			t.Errorf("want %q to be there: %t\n%s", part, want, text)
		}
	}
}

// The test begins at the link of each finding and at those that releases print, and follows all
// links from there as a browser would.
func TestLinksWorkOnTheSite(t *testing.T) {
	var site Site
	queue := []*url.URL{{Path: "/docs/"}}
	follow := func(from *url.URL, link string) {
		to, err := from.Parse(link)
		if err != nil {
			t.Fatal(err)
		}
		if to.Host == "" && to.Path != "/" {
			queue = append(queue, to)
		}
	}
	for _, k := range findings.Table {
		follow(&url.URL{Path: "/"}, findings.Runbook(k.Code))
	}

	for _, line := range released(t) {
		if query, _, _ := strings.Cut(line, " => "); linkInText.FindString(query) == query {
			follow(&url.URL{Path: "/"}, query)
		}
	}

	links := regexp.MustCompile(`<(?:a href|img src)="([^"]*)"`)
	pages := map[string]string{}
	redirects := map[string]string{}
	for ; len(queue) > 0; queue = queue[1:] {
		at := queue[0]
		if _, seen := pages[at.Path]; !seen {
			w := httptest.NewRecorder()
			site.ServeHTTP(w, httptest.NewRequest(http.MethodGet, at.Path, nil))
			pages[at.Path] = w.Body.String()
			if w.Code == http.StatusMovedPermanently || w.Code == http.StatusFound {
				redirects[at.Path] = w.Header().Get("Location")
			} else if w.Code != http.StatusOK {
				t.Errorf("%s: status %d", at, w.Code)
			}
			for _, m := range links.FindAllStringSubmatch(pages[at.Path], -1) {
				follow(at, m[1])
			}
		}
		if to, moved := redirects[at.Path]; moved {
			// A browser keeps the anchor. The list of the internals has none of the old ones.
			if at.Fragment != "" && !strings.Contains(to, "#") && !strings.HasSuffix(to, internalsPage) {
				to += "#" + at.Fragment
			}
			follow(at, to)
			continue
		}
		if at.Fragment != "" && !strings.Contains(pages[at.Path], ` id="`+at.Fragment+`"`) {
			t.Errorf("%s: no such heading", at)
		}
	}
	if !strings.Contains(pages["/docs/reference/recovery.md"], "<table>") {
		t.Error("the walk has not met the tables of reference/recovery.md")
	}
}

func released(t *testing.T) (lines []string) {
	text, err := os.ReadFile("testdata/released.txt")
	if err != nil {
		t.Fatal(err)
	}
	return slices.DeleteFunc(strings.Split(string(text), "\n"), func(line string) bool {
		return line == "" || line[0] == '#'
	})
}

// Nodes, alert rules and charts of the last release stay in use. What they print must lead to its
// own entry, and not to a guess.
func TestWhatReleasesPrintLeadsSomewhere(t *testing.T) {
	m := Embedded()
	for _, line := range released(t) {
		query, want, _ := strings.Cut(line, " => ")
		a := m.Find(query)
		if len(a.Best) != 1 || len(a.Further) > 0 {
			t.Errorf("%s has no entry of its own: if that has moved, add it to moves.go", query)
			continue
		}
		got := a.Best[0]
		if !strings.HasPrefix(got.Link, want) || strings.Contains(query, "#") && got.depth == 1 {
			t.Errorf("%s leads to %s", query, got.Link)
		}
		code, isEntry := strings.CutPrefix(query, findings.Page+"#")
		if isEntry && !slices.Equal(m.Find(code).Best, a.Best) {
			t.Errorf("%s alone does not find its entry", code)
		}
	}
}

func TestMovesLeadFromWhatIsGoneToWhatExists(t *testing.T) {
	m := Embedded()
	exists := func(link string) bool {
		page, anchor, _ := strings.Cut(root+link, "#")
		return slices.ContainsFunc(m.sections(page), func(s *Section) bool {
			return anchor == "" || s.Link == root+link
		})
	}
	for from, to := range moves {
		if exists(from) || !exists(to) {
			t.Errorf("%s exists: %t; %s exists: %t", from, exists(from), to, exists(to))
		}
	}
}

func TestFormerInternalsLeadToTheirNewPlaces(t *testing.T) {
	const guarantees = "reference/guarantees.md"
	m := Embedded()
	var site Site
	for old, want := range map[string]string{
		"internals":                                  internalsPage,
		"internals/":                                 internalsPage,
		"internals/architecture.md":                  internalsPage,
		"internals/format.md#small-files":            internalsPage,
		"internals/chaos.png":                        internalsPage,
		"internals/model/fence.pml":                  internalsPage,
		"internals/adr/README.md":                    internalsPage,
		"internals/adr/0010-sleep.md":                internalsPage,
		"internals/adr/0010-sleep.md#decision":       internalsPage,
		"internals/promises.md":                      guarantees,
		"internals/promises.md#backup":               guarantees + "#backup",
		"internals/promises.md#the-fence-of-epochs":  guarantees + "#the-epoch-fence",
		"internals/promises.md#a-heading-of-no-page": guarantees,
	} {
		section := m.follow(root + want)
		if section == nil {
			t.Fatalf("%s does not exist", want)
		}
		if best := m.Find("see " + root + old).Best; len(best) != 1 || best[0] != section {
			t.Errorf("explain: %s does not lead to %s", old, want)
		}

		// A browser does not send the anchor. The redirect must keep a proxy's prefix.
		file, _, _ := strings.Cut(old, "#")
		page, _, _ := strings.Cut(want, "#")
		w := httptest.NewRecorder()
		site.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/"+root+file, nil))
		behindProxy := url.URL{Path: "/proxy/" + root + file}
		to, err := behindProxy.Parse(w.Header().Get("Location"))
		if err != nil || w.Code != http.StatusFound || to.Path != "/proxy/"+root+page {
			t.Errorf("site: %s gives status %d and leads to %v, want %s: %v", old, w.Code, to, page, err)
		}
	}
}

func TestSiteKeepsOldAnchors(t *testing.T) {
	page := string(render("a/b.md", []byte("# B\n## New\n"), moveTable{
		"a/b.md#old": "a/b.md#new",
		"a/b.md#far": "c.md#d",
		"c.md#other": "c.md#d",
	}))
	if !strings.Contains(page, `<h2 id="new"><span id="old">`) ||
		!strings.Contains(page, `id="far">This has moved to <a href="../c.md#d">`) ||
		strings.Contains(page, "other") {
		t.Error(page)
	}
}
