package yamlflags

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
)

// The parser builds a whole document before it returns any of it, and a node takes about 170 bytes.
// So 16 MiB of "{a,a,a" would take almost 3 GiB. These limits are checked on the text, before the
// parser sees it.
const (
	// maxIndicators bounds the indicators, the characters that begin an entry or a comment. No
	// indicator makes more than two nodes. The JSON of the 20,000 keyspaces that a cluster can
	// have, with all their fields, has about half as many.
	maxIndicators = 1 << 20
	// maxTagDirectives bounds the number of %TAG directives. The parser checks each one against all
	// earlier ones, so its time grows with the square of their number.
	maxTagDirectives = 16
)

// longTagDirective matches a %TAG directive with a long prefix. The parser would copy that prefix
// into every node that has the tag.
var longTagDirective = regexp.MustCompile(`%TAG[^\n]{80}`)

var errTooComplex = errors.New("it is too complex to read")

// checkComplexity refuses a text for which the parser might need more than about 400 MiB. It also
// counts indicators within quotes and comments, because only the parser knows where these are.
func checkComplexity(text string) error {
	indicators := 0
	for i := range len(text) {
		if isIndicator(text, i) {
			indicators++
		}
	}
	if indicators > maxIndicators {
		return fmt.Errorf("%w: it has more than %d entries and comments", errTooComplex, maxIndicators)
	}

	if strings.Count(text, "%TAG") > maxTagDirectives || longTagDirective.MatchString(text) {
		return fmt.Errorf("%w: remove its %%TAG directives", errTooComplex)
	}
	return nil
}

// isIndicator reports whether text[i] may begin an entry or a comment.
func isIndicator(text string, i int) bool {
	isLast := i+1 == len(text)
	switch text[i] {
	case ',', ':', '?', '[', '{':
		return true
	case '-':
		// A dash counts only at the end of a word, so not the one in "team-a".
		return isLast || text[i+1] <= ' ' || text[i+1] > '~'
	case '#':
		// In a run such as "#####", only the last character counts.
		return isLast || text[i+1] != '#'
	}
	return false
}
