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

	"flotilla/internal/admin/findings"
)

// What a word of the query counts, by where a section has it. The best place counts, and the text adds to it.
const (
	inTitle  = 10.0 // or in a link of the contents, which words the reader's question
	inPhrase = 5.0  // in the text, beside the other words of the query
	inOuter  = 3.0  // in the title of a section or page around this one
	inText   = 2.0  // the limit for a word that the text repeats often
	// forWholeTitle is added if the query covers the whole title, and a share of it for a part.
	forWholeTitle = 4.0
	// otherForm is the share for a title that has another form of the word, like "connection" for "connect".
	otherForm = 0.8
)

// contents is the page that lists the others.
const contents = root + "README.md"

// weightOf puts the guide before the reference, and that before the internals. A title of the internals still beats a word in a text.
func weightOf(page string) float64 {
	switch {
	case page == findings.Page: // who has an error pastes it, and then needs no ranking
		return 0.9
	case path.Dir(page)+"/" == root:
		return 1
	case strings.HasPrefix(page, root+"reference/"):
		return 0.7
	}
	return 0.35
}

// indexed is a section with its words.
type indexed struct {
	*Section
	weight float64
	// titles has the section's title, and the texts of the contents' links to it.
	titles      [][]word
	outerTitles []word
	// text is the stems of the section's own text, each between spaces.
	text string
}

// word is a word in lower case, with its stem.
type word struct{ form, stem string }

// fillers are the words of a question that say nothing about its subject.
var fillers = strings.Fields("a an and are at be by can do does for from how i if in is it its me my of on or should that the this to what when why with")

var linkTarget = regexp.MustCompile(`\(docs/[^)\s]*\)`)

func wordsOf(text string) (words []word) {
	for form := range strings.FieldsFuncSeq(strings.ToLower(text), func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) }) {
		if !slices.Contains(fillers, form) {
			words = append(words, word{form, stem(form)})
		}
	}
	return words
}

// stem cuts English endings off, so that "rotate", "rotating" and "rotations" are one word.
func stem(form string) string {
	for _, endings := range [][]string{{"s"}, {"ing", "ion", "ied", "ed", "ie", "e", "y"}} {
		for _, ending := range endings {
			if rest, found := strings.CutSuffix(form, ending); found && len(rest) >= 3 {
				form = rest
				break
			}
		}
	}
	if n := len(form); n > 3 && form[n-1] == form[n-2] && unicode.IsLetter(rune(form[n-1])) { // as in "stopped"
		return form[:n-1]
	}
	return form
}

func joinStems(words []word) string {
	var b strings.Builder
	for _, w := range words {
		b.WriteString(" " + w.stem + " ")
	}
	return b.String()
}

// buildIndex reads all pages.
func (m *Manual) buildIndex() (index []*indexed) {
	questions := map[*Section][][]word{}
	source, _ := fs.ReadFile(m.files, path.Base(contents)) // without contents, only the titles count
	for _, l := range link.FindAllStringSubmatch(string(source), -1) {
		s := m.follow(root + l[2] + l[3])
		questions[s] = append(questions[s], wordsOf(l[1]))
	}
	_ = fs.WalkDir(m.files, ".", func(name string, _ fs.DirEntry, _ error) error { // only the callback could fail
		if path.Ext(name) != ".md" || root+name == contents {
			return nil
		}
		for _, s := range m.sections(root + name) {
			x := &indexed{Section: s, weight: weightOf(root + name), titles: append(questions[s], wordsOf(s.Title))}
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

// search returns the sections that have most of the query, the best first. A rare word counts more than a common one, and a section
// needs two thirds of that weight. So a query finds nothing if its chief word is not in the manual.
func (m *Manual) search(query string) (found []*Section) {
	words := wordsOf(query)
	words = words[:min(len(words), maxQueryWords)]
	if m.index == nil {
		m.index = m.buildIndex()
	}
	points, rarity, allRarity := make([][]float64, len(words)), make([]float64, len(words)), 0.0
	for i, w := range words {
		having, phrase := 1.0, ""
		if len(words) > 1 {
			phrase = joinStems(words)
		}
		for _, x := range m.index {
			p := x.points(w, words, phrase)
			if points[i] = append(points[i], p); p > 0 {
				having++
			}
		}
		rarity[i] = math.Log(1 + float64(len(m.index))/having)
		allRarity += rarity[i]
	}
	scores := map[*Section]float64{}
	for at, x := range m.index {
		var sum, share float64
		for i := range words {
			if p := points[i][at]; p > 0 {
				sum, share = sum+p*rarity[i], share+rarity[i]/allRarity
			}
		}
		if share >= 2.0/3 {
			found, scores[x.Section] = append(found, x.Section), sum*share*share*x.weight
		}
	}
	slices.SortStableFunc(found, func(a, b *Section) int { return cmp.Compare(scores[b], scores[a]) })
	return found
}

// points returns what w, a word of the query, counts for this section. phrase is the stems of a query of several words.
func (x *indexed) points(w word, query []word, phrase string) (best float64) {
	for _, title := range x.titles {
		if !hasStem(title, w) {
			continue
		}
		p := inTitle
		for _, t := range title {
			if hasStem(query, t) {
				p += forWholeTitle / float64(len(title))
			}
		}
		if !slices.Contains(title, w) {
			p *= otherForm
		}
		best = max(best, p)
	}
	count := float64(strings.Count(x.text, " "+w.stem+" "))
	if count > 0 && phrase != "" && strings.Contains(x.text, phrase) {
		best = max(best, inPhrase)
	}
	if hasStem(x.outerTitles, w) {
		best = max(best, inOuter)
	}
	const usualLength = 1000 // bytes; a longer text needs more repetitions for the same points
	return best + inText*count/(count+1+float64(len(x.text))/usualLength)
}

func hasStem(words []word, w word) bool {
	return slices.ContainsFunc(words, func(other word) bool { return other.stem == w.stem })
}
