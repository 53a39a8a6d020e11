package manual

import (
	"regexp"
	"slices"
	"strings"

	"flotilla/internal/admin/status/findings"
)

// Answer is the result of Find.
type Answer struct {
	// Best are the sections to show. There are several if an error text fits several entries, and
	// none if nothing was found.
	Best []*Section
	// Further are other sections that match the words of the query, the best first.
	Further []*Section
}

// maxRanked is the most sections that are taken from a ranked search for words.
const maxRanked = 6

// linkInText matches a link into the manual, such as docs/scale.md#add-a-node. It also matches
// any path in the former folder of the internals, which held other files than pages too.
var linkInText = regexp.MustCompile(`(docs/[\w/-]+\.md|docs/internals\b(?:/[\w/-]*(?:\.\w+)?)?)(?:#([\pL\d_-]+))?`)

// Find looks a query up in the manual. Users often paste a whole line of an error or of the status,
// so Find tries several interpretations of the query.
//
// Most of them concern the troubleshooting guide (findings.Page), whose sections are called entries
// here. Each finding has an entry under its code, such as node_down. An entry may also quote error
// messages.
//
// Find returns the result of the first of these interpretations that finds something:
//
//  1. The query ends with a link into the manual.
//  2. It is the code of a finding, the name of an alert, or the title of an entry.
//  3. It contains a message that an entry quotes.
//  4. It has several words, and is part of an entry's title or message.
//  5. It has a link into the manual, anywhere.
//  6. Its words occur anywhere in the manual. A term of the glossary leads to its definition.
func (m *Manual) Find(query string) Answer {
	query = strings.Join(strings.Fields(query), " ")
	if query == "" {
		return Answer{}
	}

	// Interpretation 1: the query ends with a link.
	linked, atEnd := m.linkedBy(query)
	if linked != nil && atEnd {
		return Answer{Best: []*Section{linked}}
	}

	// Interpretation 2. EntryOf turns the name of an alert into the title of its entry. anchor
	// turns a title into the part of a link after "#", and follow returns the section that a link
	// leads to.
	text := strings.ToLower(findings.EntryOf(query))
	if s := m.follow(findings.Page + "#" + anchor(text)); s != nil && anchor(text) != "" {
		return Answer{Best: []*Section{s}}
	}

	// Interpretation 3: the query contains a quoted message.
	inQuery := func(message string) bool { return containsMessage(text, strings.ToLower(message)) }
	found := m.entries(func(s *Section) bool { return slices.ContainsFunc(s.messages, inQuery) })
	if len(found) > 0 {
		return Answer{Best: found}
	}

	// Interpretation 4: the query has several words, and is part of a title or message.
	hasQuery := func(in string) bool { return strings.Contains(strings.ToLower(in), text) }
	literal := m.entries(func(s *Section) bool {
		return hasQuery(s.Title) || slices.ContainsFunc(s.messages, hasQuery)
	})
	hasSeveralWords := strings.ContainsAny(text, " _")
	if hasSeveralWords && len(literal) > 0 {
		return Answer{Best: literal}
	}

	// Interpretation 5: the query has a link anywhere.
	if linked != nil {
		return Answer{Best: []*Section{linked}}
	}
	if atEnd {
		// The query ends with a dead link. A search for its words would find an unrelated page.
		return Answer{}
	}

	// Interpretation 6: search for the words.
	if len(literal) == 0 {
		// No title or message contains the query, so look in the entries' ordinary text.
		literal = m.entries(func(s *Section) bool { return hasQuery(s.prose) })
	}
	return bestFirst(m.definitionFirst(query, m.search(query)), literal)
}

// bestFirst makes an Answer from the first maxRanked sections of ranked, followed by all other
// sections of literal. The first of these becomes Best. No literal match is left out, because
// scripts rely on getting all of them.
func bestFirst(ranked, literal []*Section) Answer {
	found := ranked[:min(len(ranked), maxRanked)]
	for _, s := range literal {
		if !slices.Contains(found, s) {
			found = append(found, s)
		}
	}
	first := min(len(found), 1)
	return Answer{Best: found[:first], Further: found[first:]}
}

// linkedBy returns the section that the last link in text leads to, and whether text ends with that
// link. If the heading is gone, it returns the page, as a browser would. For the troubleshooting
// guide it returns nil instead, because only the entry is useful there.
func (m *Manual) linkedBy(text string) (s *Section, atEnd bool) {
	links := linkInText.FindAllStringSubmatch(text, -1)
	if len(links) == 0 {
		return nil, false
	}
	// The submatches are the page (1) and the anchor (2).
	last := links[len(links)-1]
	page, link := last[1], last[1]
	if last[2] != "" {
		link += "#" + anchor(last[2])
	}
	s = m.follow(link)
	if s == nil && page != findings.Page {
		s = m.follow(page)
	}
	return s, strings.HasSuffix(text, last[0])
}

// entries returns the sections of the troubleshooting guide for which fits returns true.
func (m *Manual) entries(fits func(*Section) bool) []*Section {
	return slices.DeleteFunc(slices.Clone(m.sections(findings.Page)), func(s *Section) bool {
		return !fits(s)
	})
}

// containsMessage reports whether line has the fixed parts of a quoted message, in their order. In
// the message, "..." stands for a part that varies.
func containsMessage(line, message string) (found bool) {
	for part := range strings.SplitSeq(message, "...") {
		_, line, found = strings.Cut(line, strings.TrimSpace(part))
		if !found {
			return false
		}
	}
	return true
}
