package manual

import (
	"cmp"
	"io/fs"
	"math"
	"path"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"flotilla/internal/admin/status/findings"
)

// This file searches the manual for the words of a query, and ranks the sections that it finds:
//  1. Query and sections are reduced to the stems of their words, without filler words.
//  2. Each section gets points for each word of the query, depending on where the word occurs
//     (points).
//  3. The points are multiplied by the word's rarity in the manual, and added up (search).
//  4. A section that lacks too much of the query is dropped. For the others, the sum is scaled by
//     how much of the query they match, and by the weight of their page (weightOf).

// These constants are the points of step 2. Only the best of titlePoints, phrasePoints and
// outerTitlePoints counts. Occurrences in the text then add a bonus, which approaches maxTextPoints
// as they get more frequent.
const (
	titlePoints      = 10.0 // in the section's title, or in a link to it in the table of contents
	phrasePoints     = 5.0  // in the text, beside the word that precedes or follows it in the query
	outerTitlePoints = 3.0  // in the title of a section or page around this one
	maxTextPoints    = 2.0  // the limit for a word that the text repeats often
	// wholeTitleBonus is added to titlePoints if the query has all words of the title. If it has
	// half of them, half as much is added.
	wholeTitleBonus = 4.0
	// otherFormFactor is the factor for a title that has the word only in another form, like
	// "connection" for "connect".
	otherFormFactor = 0.8
)

// contentsPage is the path of the table of contents. root is the folder that holds all pages.
const contentsPage = root + "README.md"

// weightOf returns the factor for the scores of a section, which goes by its page. It ranks the
// guide above the reference. The glossary, the guarantees and the pages that are mostly figures
// rank low, because they have many words and few answers.
func weightOf(s *Section) float64 {
	page, _, _ := strings.Cut(s.Link, "#")
	switch {
	case page == root+"reference/guarantees.md":
		return 0.35
	case s.Link == glossary, page == root+"reference/performance.md", page == root+"reference/metrics.md":
		return 0.45
	// This is the troubleshooting guide. It ranks a little below the other guides. People usually
	// look for it with a pasted error message, and Find matches those without this search.
	case page == findings.Page:
		return 0.9
	case path.Dir(page)+"/" == root:
		// The guide's pages are those at the top of the manual.
		return 1
	}
	return 0.7
}

// indexedSection is a section of the manual, prepared for searching.
type indexedSection struct {
	*Section
	// weight is the result of weightOf for the section.
	weight float64
	// titles has the section's title, and the text of each link to it in the table of contents.
	titles [][]word
	// outerTitles has the words in the titles of the sections that contain this one.
	outerTitles []word
	// text has the stems of the section's text up to its first subsection, each between spaces.
	text string
}

// word is a word as it was written, in lower case (form), together with its stem.
type word struct{ form, stem string }

// fillers are the words of a question that say nothing about its subject.
var fillers = strings.Fields(`
	a about also am an and any anybody anyone are as at be been best by can could did do does find for from get give happen happens has
	have here how i if in into is it its just know me must my need of on or our please possible s see should so some somebody someone t
	tell that the their them there these they this to us use want was way we were what when where which who why will with would you your`)

// question matches a query that is phrased as a question. A question has more incidental words than
// keywords or a pasted error do, so fewer of its words must match.
var question = regexp.MustCompile(`(?i)^(how|what|when|where|which|who|why|can|do|does|is|are|should|i|my|we|our) |\?$`)

// linkTarget matches the target of a link in Markdown. Its words are left out of the index.
var linkTarget = regexp.MustCompile(`\(docs/[^)\s]*\)`)

// wordsOf splits text into words, and leaves out the fillers.
func wordsOf(text string) (words []word) {
	forms := strings.FieldsFunc(strings.ToLower(text), func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r)
	})
	for i, form := range forms {
		if !slices.Contains(fillers, form) || asksWhoActed(forms[i:]) {
			words = append(words, word{form, stem(form)})
		}
	}
	return words
}

// asksWhoActed reports whether forms begin like "who changed", and not like "who can". That "who"
// is no filler: nothing else tells "Who changed the quota?" from "How do I change the quota?"
func asksWhoActed(forms []string) bool {
	return len(forms) > 1 && forms[0] == "who" && !slices.Contains(fillers, forms[1])
}

// stem cuts English endings off, so that "rotate", "rotating" and "rotations" are one word.
func stem(form string) string {
	form = cutEnding(form, "s")
	form = cutEnding(form, "ing", "ion", "ied", "ed", "ie", "e", "y")

	// Unify British and American spellings, as in "neighbour".
	if rest, british := strings.CutSuffix(form, "our"); british && len(rest) >= 3 {
		return rest + "or"
	}

	// Undo a doubled consonant, as in "stopped".
	if n := len(form); n > 3 && form[n-1] == form[n-2] && unicode.IsLetter(rune(form[n-1])) {
		return form[:n-1]
	}
	return form
}

// cutEnding removes from form the first of endings that leaves at least three letters.
func cutEnding(form string, endings ...string) string {
	for _, ending := range endings {
		if rest, found := strings.CutSuffix(form, ending); found && len(rest) >= 3 {
			return rest
		}
	}
	return form
}

// joinStems returns the stems with a space on both sides of each, so that a search for a substring
// finds only whole words.
func joinStems(words []word) string {
	var b strings.Builder
	for _, w := range words {
		b.WriteString(" " + w.stem + " ")
	}
	return b.String()
}

// buildIndex reads all pages, and returns an entry for each section.
func (m *Manual) buildIndex() (index []*indexedSection) {
	// The table of contents links to sections under other words than their titles. Collect the text
	// of each link (l[1]) for the section that it leads to (page l[2], anchor l[3]).
	linkTexts := map[*Section][][]word{}
	// Ignore an error: without a table of contents, the sections still have their own titles.
	source, _ := fs.ReadFile(m.files, path.Base(contentsPage))
	for _, l := range link.FindAllStringSubmatch(string(source), -1) {
		s := m.follow(root + l[2] + l[3])
		linkTexts[s] = append(linkTexts[s], wordsOf(l[1]))
	}

	// WalkDir fails only if the callback does, and this one never does.
	_ = fs.WalkDir(m.files, ".", func(name string, _ fs.DirEntry, _ error) error {
		if path.Ext(name) != ".md" || root+name == contentsPage {
			return nil
		}
		for _, s := range m.sections(root + name) {
			x := &indexedSection{
				Section: s,
				weight:  weightOf(s),
				titles:  append(linkTexts[s], wordsOf(s.Title)),
			}
			x.text = joinStems(wordsOf(linkTarget.ReplaceAllString(s.lead, "")))
			for outer := s.outer; outer != nil; outer = outer.outer {
				x.outerTitles = append(x.outerTitles, wordsOf(outer.Title)...)
			}
			index = append(index, x)
		}
		return nil
	})
	return index
}

// maxQueryWords bounds the work for a pasted log.
const maxQueryWords = 64

// search returns the sections that match most of the query, the best first. Each word of the query
// is weighted by its rarity. A section must have words that make up two thirds of the query's total
// weight. So a query of keywords finds nothing if its rarest word is not in the manual. For a
// question, a third is enough.
func (m *Manual) search(query string) []*Section {
	words := wordsOf(query)
	words = words[:min(len(words), maxQueryWords)]
	if m.index == nil {
		m.index = m.buildIndex()
	}

	minShare, isQuestion := 2.0/3, question.MatchString(query)
	if isQuestion {
		minShare = 1.0 / 3
	}

	matches := make([]wordMatches, len(words))
	allRarity := 0.0
	for i := range words {
		matches[i] = m.matchWord(words, i)
		// Halve the weight of a question's word that occurs nowhere. It is probably incidental,
		// like "fourth" in "How do I add a fourth node?"
		if isQuestion && !matches[i].occurs {
			matches[i].rarity /= 2
		}
		allRarity += matches[i].rarity
	}

	// Score the sections that match enough of the query.
	var ranked []*Section
	scores := map[*Section]float64{}
	for at, x := range m.index {
		// share is the part of the query's weight that the section matches.
		var sum, share float64
		for _, match := range matches {
			if p := match.points[at]; p > 0 {
				sum += p * match.rarity
				share += match.rarity / allRarity
			}
		}
		if share < minShare {
			continue
		}
		// Squaring share favours the sections that match the whole query.
		scores[x.Section] = sum * share * share * x.weight
		ranked = append(ranked, x.Section)
	}

	byScore := func(a, b *Section) int { return cmp.Compare(scores[b], scores[a]) }
	slices.SortStableFunc(ranked, byScore)
	return ranked
}

// wordMatches says where one word of a query occurs in the manual.
type wordMatches struct {
	// points has the word's points for each section, in the order of the index.
	points []float64
	// rarity is the weight of the word: its inverse document frequency over the sections.
	rarity float64
	// occurs says that some section contains the word.
	occurs bool
}

// matchWord looks for the word query[i] in every section.
func (m *Manual) matchWord(query []word, i int) (match wordMatches) {
	sectionsWithWord := 1.0 // Counting from 1 avoids a division by zero.
	for _, x := range m.index {
		p := x.points(query, i)
		match.points = append(match.points, p)
		if p > 0 {
			sectionsWithWord++
			match.occurs = true
		}
	}
	match.rarity = math.Log(1 + float64(len(m.index))/sectionsWithWord)
	return match
}

// points returns the points that this section gets for the word query[i].
func (x *indexedSection) points(query []word, i int) (best float64) {
	w := query[i]
	// Find the best place of the word: in a title, in a phrase of the query, or in the title of an
	// outer section. The bonus for occurrences in the text is added at the end.
	for _, title := range x.titles {
		if !hasStem(title, w) {
			continue
		}
		p := titlePoints
		for _, t := range title {
			if hasStem(query, t) {
				p += wholeTitleBonus / float64(len(title))
			}
		}
		if !slices.Contains(title, w) {
			p *= otherFormFactor
		}
		best = max(best, p)
	}

	count := float64(strings.Count(x.text, " "+w.stem+" "))
	// hasPair reports whether the text has query[at] directly followed by query[at+1].
	hasPair := func(at int) bool {
		return at >= 0 && at+2 <= len(query) && strings.Contains(x.text, joinStems(query[at:at+2]))
	}
	if count > 0 && (hasPair(i-1) || hasPair(i)) {
		best = max(best, phrasePoints)
	}
	if hasStem(x.outerTitles, w) {
		best = max(best, outerTitlePoints)
	}
	const usualLength = 1000 // bytes; a longer text needs more repetitions for the same points
	// The fraction grows from 0 towards 1 with count. In a text of 1,000 bytes, one occurrence
	// gives 1/3, and eight give 8/10.
	return best + maxTextPoints*count/(count+1+float64(len(x.text))/usualLength)
}

func hasStem(words []word, w word) bool {
	return slices.ContainsFunc(words, func(other word) bool { return other.stem == w.stem })
}
