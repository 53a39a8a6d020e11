// Package manual shows the embedded manual: as web pages at a node's HTTP port, and one section at a time for "flotilla explain".
// Findings and alerts link into it, so their links work in the image and without internet.
package manual

import (
	"cmp"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"

	"flotilla/docs"
	"flotilla/internal/admin/findings"
)

// root is what the path of each page begins with.
const root = "docs/"

// Section is a heading of the manual with its text, which includes its subsections.
type Section struct {
	Title string `json:"title"`
	// Link is like "docs/troubleshooting.md#node_down". Find accepts it.
	Link string `json:"link"`
	// Text is Markdown. Its links are spelled out in the form of Link.
	Text string `json:"text"`

	depth int
	// prose is the text without subsections, blocks of code and the targets of links, in one line.
	prose string
	// messages are the error texts that the section itself quotes, in blocks marked "text". Three dots stand for a part that varies.
	messages []string
}

var (
	heading     = regexp.MustCompile(`^(#+) (.*)`)
	link        = regexp.MustCompile(`\[([^\]]+)\]\(([^)\s:#]*)(#[^)\s]*)?\)`)
	notInAnchor = regexp.MustCompile(`[^\pL\d_ -]`)
)

// anchor returns the anchor that GitHub gives a heading, so that the same links work there.
func anchor(title string) string {
	return strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(title), ""), " ", "-")
}

// sections splits a page at its headings. A page that does not exist has none.
func sections(page string) (list []*Section) {
	source, _ := fs.ReadFile(docs.Files, strings.TrimPrefix(page, root))
	var open []*Section // the current section, after those that contain it
	var fence string    // the line that has opened the current block of code
	for line := range strings.Lines(string(source)) {
		trimmed := strings.TrimSpace(line)
		switch title := heading.FindStringSubmatch(trimmed); {
		case fence != "" && trimmed == "```":
			fence = ""
			continue
		case fence != "":
			if line = "    " + line; fence == "```text" && len(open) > 0 && trimmed != "" {
				s := open[len(open)-1]
				s.messages = append(s.messages, trimmed)
			}
		case strings.HasPrefix(trimmed, "```"):
			fence = trimmed
			continue
		case strings.HasPrefix(trimmed, "<!--"):
			continue
		case title != nil:
			s := &Section{Title: title[2], Link: page + "#" + anchor(title[2]), depth: len(title[1])}
			open = slices.DeleteFunc(open, func(outer *Section) bool { return outer.depth >= s.depth })
			open, list = append(open, s), append(list, s)
		default:
			if len(open) > 0 {
				open[len(open)-1].prose += strings.ReplaceAll(link.ReplaceAllString(trimmed, "$1"), "`", "") + " "
			}
			line = spellOutLinks(page, line)
		}
		for _, s := range open {
			if trimmed != "" || !strings.HasSuffix(s.Text, "\n\n") {
				s.Text += line
			}
		}
	}
	return list
}

func spellOutLinks(page, line string) string {
	return link.ReplaceAllStringFunc(line, func(whole string) string {
		m := link.FindStringSubmatch(whole)
		return m[1] + " (" + path.Join(path.Dir(page), cmp.Or(m[2], path.Base(page))) + m[3] + ")"
	})
}

// Titles returns the headings of the troubleshooting guide, indented by their depth.
func Titles() (titles []string) {
	for _, s := range sections(findings.Page)[1:] {
		titles = append(titles, strings.Repeat("  ", s.depth-2)+s.Title)
	}
	return titles
}

// Find returns the sections that answer a query. The first of these readings that finds any counts: a link into the manual; the code
// of a finding, the name of an alert or a title of the troubleshooting guide; a line with an error that the guide quotes; a part of such
// a title or error; words in the text of an entry.
func Find(query string) []*Section {
	query = strings.Join(strings.Fields(query), " ")
	if query == "" {
		return nil
	}
	if i := strings.LastIndex(query, root); i >= 0 {
		page, _, _ := strings.Cut(query[i:], "#")
		for _, s := range sections(page) {
			if s.Link == query[i:] || page == query[i:] {
				return []*Section{s}
			}
		}
	}
	query = strings.ToLower(findings.EntryOf(query))
	hasQuery := func(text string) bool { return strings.Contains(strings.ToLower(text), query) }
	inQuery := func(message string) bool { return containsMessage(query, strings.ToLower(message)) }
	guide := sections(findings.Page)
	for _, fits := range []func(*Section) bool{
		func(s *Section) bool { return anchor(s.Title) == anchor(query) },
		func(s *Section) bool { return slices.ContainsFunc(s.messages, inQuery) },
		func(s *Section) bool { return hasQuery(s.Title) || slices.ContainsFunc(s.messages, hasQuery) },
		func(s *Section) bool { return hasQuery(s.prose) },
	} {
		if found := slices.DeleteFunc(slices.Clone(guide), func(s *Section) bool { return !fits(s) }); len(found) > 0 {
			return found
		}
	}
	return nil
}

// containsMessage reports whether line has the fixed parts of a quoted message, in their order.
func containsMessage(line, message string) (found bool) {
	for part := range strings.SplitSeq(message, "...") {
		if _, line, found = strings.Cut(line, strings.TrimSpace(part)); !found {
			return false
		}
	}
	return true
}
