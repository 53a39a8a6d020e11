// Package manual shows the embedded manual: as web pages at a node's HTTP port, and one section at
// a time for "flotilla explain". The problems that "flotilla status" reports and the alerts link
// into the embedded copy, so their links work in the container image and without access to the
// internet.
package manual

import (
	"cmp"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"

	"flotilla/docs"
	"flotilla/internal/admin/status/findings"
)

// root is the prefix of the path of every page.
const root = "docs/"

// Section is a heading of the manual with its text, which includes its subsections.
type Section struct {
	Title string `json:"title"`
	// Link is the section's page and anchor, such as "docs/troubleshooting.md#node_down". Find
	// accepts it.
	Link string `json:"link"`
	// Text is Markdown, including the heading. Each link in it is replaced by its text and its
	// target, as in "text (docs/PATH#ANCHOR)".
	Text string `json:"text"`

	// depth is the number of # characters in the heading.
	depth int
	// outer is the section that contains this one, and inner are those that it contains directly.
	outer *Section
	inner []*Section
	// lead is Text up to the first subsection.
	lead string
	// prose is the text up to the first subsection, in one line, without blocks of code and without
	// the targets of links.
	prose string
	// messages lists the error texts that the section quotes before its first subsection. They are
	// the lines of the blocks of code that are marked "text". Three dots stand for a part
	// that varies.
	messages []string
}

var (
	// heading matches a Markdown heading. The submatches are the hashes and the title.
	heading = regexp.MustCompile(`^(#+) (.*)`)
	// link matches a relative Markdown link. The submatches are its text, its path and its anchor
	// with the #. The path and the anchor may be empty.
	link        = regexp.MustCompile(`\[([^\]]+)\]\(([^)\s:#]*)(#[^)\s]*)?\)`)
	notInAnchor = regexp.MustCompile(`[^\pL\d_ -]`)
)

// anchor returns the anchor that GitHub gives a heading, so that the same links work there.
func anchor(title string) string {
	return strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(title), ""), " ", "-")
}

// Manual looks things up in the pages of a manual. It reads each page once, and is not safe for
// concurrent use.
type Manual struct {
	files fs.FS
	pages map[string][]*Section
	index []*indexedSection // the search index, made by the first search
}

// Embedded returns the manual that is part of this program.
func Embedded() *Manual { return newManual(docs.Files) }

func newManual(files fs.FS) *Manual { return &Manual{files: files, pages: map[string][]*Section{}} }

// sections returns the sections of a page, in their order. A page that does not exist has none.
func (m *Manual) sections(page string) []*Section {
	if _, read := m.pages[page]; !read {
		source, _ := fs.ReadFile(m.files, strings.TrimPrefix(page, root))
		m.pages[page] = splitPage(page, string(source))
	}
	return m.pages[page]
}

// splitPage splits a page at its headings. It goes through the Markdown line by line, and adds each
// line to all sections that are open. It drops the backquotes around blocks of code, and HTML
// comments.
func splitPage(page, source string) []*Section {
	p := pageSplitter{page: page}
	for line := range strings.Lines(source) {
		if p.codeOpener != "" {
			p.readCodeLine(line)
		} else {
			p.readTextLine(line)
		}
	}
	return p.sections
}

// pageSplitter is the state of splitPage.
type pageSplitter struct {
	page     string
	sections []*Section
	// open has the sections that the current line belongs to, outermost first.
	open []*Section
	// codeOpener is the line that has opened the current block of code. It is empty outside such
	// blocks.
	codeOpener string
}

// readCodeLine takes a line inside a block of code. The block loses its backquotes, and is indented
// instead.
func (p *pageSplitter) readCodeLine(line string) {
	trimmed := strings.TrimSpace(line)
	if trimmed == "```" {
		p.codeOpener = ""
		return
	}
	if s := p.innermost(); s != nil && p.codeOpener == "```text" && trimmed != "" {
		s.messages = append(s.messages, trimmed)
	}
	p.addToOpenSections("    " + line)
}

// readTextLine takes a line outside the blocks of code.
func (p *pageSplitter) readTextLine(line string) {
	trimmed := strings.TrimSpace(line)
	if strings.HasPrefix(trimmed, "```") {
		p.codeOpener = trimmed
		return
	}
	if strings.HasPrefix(trimmed, "<!--") {
		return
	}
	if match := heading.FindStringSubmatch(trimmed); match != nil {
		hashes, title := match[1], match[2]
		p.beginSection(title, len(hashes))
		p.addToOpenSections(line)
		return
	}

	if s := p.innermost(); s != nil {
		// "$1" keeps only the text of each link.
		s.prose += strings.ReplaceAll(link.ReplaceAllString(trimmed, "$1"), "`", "") + " "
	}
	p.addToOpenSections(spellOutLinks(p.page, line))
}

// beginSection ends the open sections of the same or a greater depth, and opens a new one.
func (p *pageSplitter) beginSection(title string, depth int) {
	p.open = slices.DeleteFunc(p.open, func(s *Section) bool { return s.depth >= depth })
	s := &Section{Title: title, Link: p.page + "#" + anchor(title), depth: depth, outer: p.innermost()}
	if s.outer != nil {
		s.outer.inner = append(s.outer.inner, s)
	}
	p.open = append(p.open, s)
	p.sections = append(p.sections, s)
}

// innermost returns the innermost open section, or nil before the first heading.
func (p *pageSplitter) innermost() *Section {
	if len(p.open) == 0 {
		return nil
	}
	return p.open[len(p.open)-1]
}

// addToOpenSections adds line to its section and to those around it, but never as a second blank
// line. A section's lead stops growing at its first subsection.
func (p *pageSplitter) addToOpenSections(line string) {
	blank := strings.TrimSpace(line) == ""
	for _, s := range p.open {
		if !blank || !strings.HasSuffix(s.Text, "\n\n") {
			s.Text += line
		}
		if len(s.inner) == 0 {
			s.lead = s.Text
		}
	}
}

// spellOutLinks replaces each Markdown link in a line of page by "text (docs/PATH#ANCHOR)". A link
// without a path refers to page itself. A link whose text is its target is written once.
func spellOutLinks(page, line string) string {
	return link.ReplaceAllStringFunc(line, func(whole string) string {
		m := link.FindStringSubmatch(whole)
		target := path.Join(path.Dir(page), cmp.Or(m[2], path.Base(page))) + m[3]
		if m[1] == target {
			return target
		}
		return m[1] + " (" + target + ")"
	})
}

// Titles returns the headings of the troubleshooting guide, indented by their depth.
func (m *Manual) Titles() (titles []string) {
	// findings.Page is the troubleshooting guide. Skip its title, which has depth 1. The outermost
	// of the other headings have depth 2, and are not indented.
	for _, s := range m.sections(findings.Page)[1:] {
		titles = append(titles, strings.Repeat("  ", s.depth-2)+s.Title)
	}
	return titles
}

// maxLines is the number of lines above which Brief leaves subsections out.
const maxLines = 60

// Brief returns Text. If that is long, a list of links takes the place of the subsections.
func (s *Section) Brief() string {
	if strings.Count(s.Text, "\n") <= maxLines || len(s.inner) == 0 {
		return strings.TrimSpace(s.Text)
	}
	return strings.TrimSpace(s.lead) + "\n\nIts sections:\n" + Links(s.inner)
}

// Links returns an indented line with the Link of each section. It leaves the titles out, because a
// link's anchor is made from the title.
func Links(sections []*Section) string {
	var lines []string
	for _, s := range sections {
		lines = append(lines, "  "+s.Link)
	}
	return strings.Join(lines, "\n")
}
