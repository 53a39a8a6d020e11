package manual

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"

	"flotilla/internal/admin/findings"
)

func TestFind(t *testing.T) {
	for query, want := range map[string]string{
		"disk":                      "disk",
		"flotillanoleader":          "group_leaderless",
		"FlotillaScrubFails":        "FlotillaScrubFails",
		" Lost\n quorum ":           "Lost quorum",
		"space exceeded":            "database space exceeded",
		"docs/reference/metrics.md": "Metrics",

		"http://localhost:7480/docs/troubleshooting.md#node_down":                                 "node_down",
		`{"error":"rpc error: code = PermissionDenied desc = flotilla: keyspace a is suspended"}`: "keyspace_suspended",

		"":                "",
		"no such trouble": "",
		"docs/../go.mod":  "",
	} {
		var titles []string
		for _, s := range Find(query) {
			titles = append(titles, s.Title)
		}
		if got := strings.Join(titles, ", "); got != want {
			t.Errorf("%q finds %q, want %q", query, got, want)
		}
	}
}

func TestFindKnowsTheWordsOfEtcdOperators(t *testing.T) {
	for title, queries := range map[string][]string{
		"database space exceeded": {"NOSPACE"},
		"A tenant is full":        {"defrag", "db size"},
		"A tenant is slow":        {"hot key", "polling", "noisy neighbor"},
		"Lost quorum":             {"force-new-cluster", "quorum loss"},
		"too many requests":       {"rate limit"},
		"Collect a debug bundle":  {"support bundle"},
		"no node in reach":        {"no node in reach can serve this keyspace: start its nodes"},
	} {
		for _, query := range queries {
			if !slices.ContainsFunc(Find(query), func(s *Section) bool { return s.Title == title }) {
				t.Errorf("%q does not find %q", query, title)
			}
		}
	}
}

func TestSectionIsReadableInATerminal(t *testing.T) {
	text := Find("lost quorum")[0].Text
	for part, want := range map[string]bool{"cluster recover --gone": true, "(docs/disasters.md#": true, "](": false, "<!--": false, "```": false, "debug bundle": false} {
		if strings.Contains(text, part) != want {
			t.Errorf("want %q to be there: %t\n%s", part, want, text)
		}
	}
}

// The test begins at the link of each finding, and follows all links from there as a browser would.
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
	links, pages := regexp.MustCompile(`<(?:a href|img src)="([^"]*)"`), map[string]string{}
	for ; len(queue) > 0; queue = queue[1:] {
		at := queue[0]
		if _, seen := pages[at.Path]; !seen {
			w := httptest.NewRecorder()
			site.ServeHTTP(w, httptest.NewRequest(http.MethodGet, at.Path, nil))
			if pages[at.Path] = w.Body.String(); w.Code == http.StatusMovedPermanently {
				follow(at, w.Header().Get("Location"))
			} else if w.Code != http.StatusOK {
				t.Errorf("%s: status %d", at, w.Code)
			}
			for _, m := range links.FindAllStringSubmatch(pages[at.Path], -1) {
				follow(at, m[1])
			}
		}
		if at.Fragment != "" && !strings.Contains(pages[at.Path], ` id="`+at.Fragment+`"`) {
			t.Errorf("%s: no such heading", at)
		}
	}
	if !strings.Contains(pages["/docs/reference/recovery.md"], "<table>") {
		t.Error("the walk has not met the tables of reference/recovery.md")
	}
}
