package manual

import (
	"regexp"
	"slices"
	"strings"
)

// glossary is the link to the table of terms.
const glossary = root + "concepts.md#glossary"

// glossaryRow matches the first cell of a row in the glossary's Text. The submatches are its terms,
// with commas between them, and the target of their link, which may be empty.
var glossaryRow = regexp.MustCompile(`(?m)^\| ([^|(]+) (?:\((docs/\S+)\) )?\|`)

// definitionFirst puts the definition of a query before the ranked sections, if the query is a term
// of the glossary. A search knows only stems, and would answer "standing" with any title that has
// "stands".
//
// A term with a link is defined where that leads. For another term the glossary has only a line, so
// it comes first only if the search has found nothing.
func (m *Manual) definitionFirst(query string, ranked []*Section) []*Section {
	definition := m.definitionOf(query)
	if definition == nil || (definition.Link == glossary && len(ranked) > 0) {
		return ranked
	}
	others := slices.DeleteFunc(ranked, func(s *Section) bool { return s == definition })
	return slices.Insert(others, 0, definition)
}

// definitionOf returns the section that defines term, or nil if the glossary lacks it.
func (m *Manual) definitionOf(term string) *Section {
	table := m.follow(glossary)
	if table == nil {
		return nil
	}
	stems := joinStems(wordsOf(term))
	isTerm := func(other string) bool { return joinStems(wordsOf(other)) == stems }
	for _, row := range glossaryRow.FindAllStringSubmatch(table.Text, -1) {
		terms, target := strings.Split(row[1], ", "), row[2]
		switch {
		case !slices.ContainsFunc(terms, isTerm):
		case target != "":
			return m.follow(target)
		default:
			return table
		}
	}
	return nil
}
