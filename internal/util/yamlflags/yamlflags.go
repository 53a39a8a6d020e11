// Package yamlflags reads a YAML or JSON mapping as the values of flags. Each key names a flag, and
// its value is flattened to the text that the command line would have. A list becomes "a,b", and a
// mapping "k=a,l=b".
//
// Parse works in these steps:
//  1. The YAML library parses the text. It knows only YAML 1.1, so normalize first rewrites the
//     version directive of YAML 1.2, and the escapes of JSON.
//  2. If that fails, sanitize and respell rewrite other input that the library wrongly refuses, and
//     it tries again.
//  3. If that fails too, the first error is returned, to which explain has added a likely cause.
//  4. Otherwise a reader turns each key into an Entry.
package yamlflags

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"sort"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
)

// MaxBytes limits the size of a file. It also limits the total size of its values once aliases are
// expanded.
const MaxBytes = 1 << 20

// maxDepth limits the nesting of a value. It also stops the expansion of an alias that
// contains itself.
const maxDepth = 4

// Entry is one key of the mapping.
type Entry struct {
	Key, Value string
	Line       int
	// Items are the separate values of a list, and nil for anything else. They cannot be recovered
	// from Value, because an item may itself contain commas.
	Items []string
	// Compound is set if Value was made from a mapping, or from a list of several values.
	Compound bool
	// Marked is set if the value uses one of YAML's special indicators: it is a block scalar (| or
	// >) or an alias (*), or has an anchor (&) or a tag (!).
	Marked bool
}

// Parse returns the entries of all YAML documents in text, in order. name is the name of the file,
// with which errors begin.
func Parse(name, text string) ([]Entry, error) {
	documents, err := Documents(name, text)
	if err != nil {
		return nil, err
	}
	var r reader
	for _, body := range documents {
		if line, err := r.document(body); err != nil {
			return nil, fmt.Errorf("%s:%d: %w", name, line, err)
		}
	}
	return r.entries, nil
}

// Documents returns the root node of each YAML document in text. It is for callers whose files are
// not plain mappings of flags. name is the name of the file, with which errors begin.
func Documents(name, text string) ([]*yaml.Node, error) {
	documents, err := parse(name, text)
	if err == nil || errors.Is(err, errTooComplex) {
		return documents, err
	}
	// The YAML library refuses some input that should be accepted: control characters in comments,
	// and a few forms of YAML 1.2. Try again with those rewritten by sanitize and respell. Report
	// the first error if that does not help, or if sanitize has changed a value.
	documents, retryErr := parse(name, respell(strings.Map(sanitize, text)))
	if retryErr == nil && !slices.ContainsFunc(documents, changesValues) {
		return documents, nil
	}
	return nil, err
}

// changesValues reports whether sanitize has replaced a character in a key or a value of the tree
// n. A replacement in a comment does not count.
func changesValues(n *yaml.Node) bool {
	return strings.ContainsRune(n.Value, utf8.RuneError) || slices.ContainsFunc(n.Content, changesValues)
}

// sanitize replaces a control character with utf8.RuneError, because the parser refuses such
// characters even in a comment. strings.Map replaces bytes that are not UTF-8 in the same way.
func sanitize(r rune) rune {
	if unicode.IsControl(r) && !strings.ContainsRune("\t\r\n", r) {
		return utf8.RuneError
	}
	return r
}

// quotedOrList matches the parts of a text that respell looks into. It has three alternatives:
//   - a value in double or single quotes, with the character that introduces it, such as "[" or
//     ": ";
//   - a list in brackets that has no quotes in it;
//   - a mapping in braces that has no quotes in it.
//
// A value in single quotes is matched only so that its content is left alone.
var quotedOrList = regexp.MustCompile(`(?:[\[,{]|[:-]\s)\s*(?:"(?:[^"\\]|\\.)*"|'(?:[^']|'')*')|\[[^\[\]"'#]*\]|\{[^{}"'#]*\}`)

var (
	// barePort matches an unquoted address without a host, such as :7400, inside brackets.
	barePort    = regexp.MustCompile(`([\[,]\s*|:\s+)(:\d+)`)
	dashAndTab  = regexp.MustCompile(`(?m)^( *-) *\t[ \t]*`)
	documentEnd = regexp.MustCompile(`(?m)^\.\.\.(\s)`)
)

// respell rewrites the forms of YAML 1.2 that the parser refuses: \/ in double quotes, [:7400], a
// tab after a dash, and a document that follows "..." without "---".
func respell(text string) string {
	text = dashAndTab.ReplaceAllString(text, "$1 ")
	text = documentEnd.ReplaceAllString(text, "---$1")
	// The first pair matches an escaped backslash and leaves it unchanged. Without that pair, the
	// end of \\/ would be mistaken for an escaped slash.
	slashes := strings.NewReplacer(`\\`, `\\`, `\/`, `/`)
	return quotedOrList.ReplaceAllStringFunc(text, func(s string) string {
		// The last character tells which alternative of quotedOrList has matched.
		switch s[len(s)-1] {
		case '"':
			return slashes.Replace(s)
		case ']', '}':
			return barePort.ReplaceAllString(s, `$1"$2"`)
		}
		return s
	})
}

// parse checks that text is not too complex, decodes it, and explains a syntax error.
func parse(name, text string) ([]*yaml.Node, error) {
	if err := checkComplexity(text); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	documents, err := decode(text)
	if err != nil {
		return nil, explain(name, text, err)
	}
	return documents, nil
}

func decode(text string) (documents []*yaml.Node, _ error) {
	for d := yaml.NewDecoder(strings.NewReader(normalize(text))); ; {
		var doc yaml.Node
		if err := d.Decode(&doc); err == io.EOF {
			return documents, nil
		} else if err != nil {
			return nil, err
		}
		documents = append(documents, doc.Content[0])
	}
}

var (
	jsonString       = regexp.MustCompile(`"(?:[^"\\]|\\.)*"`)
	versionDirective = regexp.MustCompile(`(?m)^%YAML 1\.2\b`)
)

// normalize rewrites what the parser does not know. In YAML, it replaces the directive "%YAML 1.2".
// In JSON, it quotes each string anew, which removes the escape \/ and surrogate pairs.
func normalize(text string) string {
	if !json.Valid([]byte(text)) || !utf8.ValidString(text) {
		return versionDirective.ReplaceAllString(text, "%YAML 1.1")
	}
	return jsonString.ReplaceAllStringFunc(text, func(quoted string) string {
		var s string
		_ = json.Unmarshal([]byte(quoted), &s) // the text is valid
		return strconv.Quote(s)
	})
}

// commonMistakes are the usual causes of syntax errors.
var commonMistakes = []struct {
	line  *regexp.Regexp
	cause string
}{
	{regexp.MustCompile("^```"), "is a Markdown fence: remove it"},
	{regexp.MustCompile(`^\s*//`), "begins with //, but comments begin with #"},
	{regexp.MustCompile(`^[^#]*\x{a0}`), "has a no-break space: type a plain one"},
	{regexp.MustCompile(`^ *\t`), "is indented with a tab, where YAML wants spaces"},
	{regexp.MustCompile(`^[^#"']*(\]:\d|[\[,] *:\d)`), "has an address that needs quotes"},
	{regexp.MustCompile(`^[^#]*"[^"]*\\`), "has a backslash in double quotes: use single ones"},
}

// explain adds a likely cause to the syntax error err. It reports the first line that has one of
// the commonMistakes. If there is none, and the parser has named only the beginning of a broken
// block, explain searches for the line that breaks it.
func explain(name, text string, err error) error {
	number := 0
	for line := range strings.SplitSeq(text, "\n") {
		number++
		if line == "" {
			continue
		} else if !utf8.ValidString(line) {
			return fmt.Errorf("%s:%d: not UTF-8: save the file as UTF-8", name, number)
		}
		for _, mistake := range commonMistakes {
			if mistake.line.MatchString(line) {
				return fmt.Errorf("%s: line %d %s (%w)", name, number, mistake.cause, err)
			}
		}
	}

	m := brokenBlock.FindString(err.Error())
	switch {
	case m == "":
		return fmt.Errorf("%s: %w", name, err)
	case len(text) > MaxBytes: // the search for the line would take too long
		return fmt.Errorf("%s: %w: check the indentation in the block that begins there", name, err)
	}
	return fmt.Errorf("%s: line %d does not fit the lines above it: check its indentation and quotes (yaml: %s)",
		name, failingLine(text, err), m)
}

// brokenBlock matches the errors for which the parser names the beginning of a list or mapping, and
// not the line that breaks it.
var brokenBlock = regexp.MustCompile(`did not find expected (key|'-' indicator)$`)

// failingLine returns the smallest n for which the first n lines of text fail with err.
func failingLine(text string, err error) int {
	lines := strings.SplitAfter(text, "\n")
	return sort.Search(len(lines), func(n int) bool {
		_, got := decode(strings.Join(lines[:n], ""))
		return got != nil && got.Error() == err.Error()
	})
}

// reader turns documents into entries.
type reader struct {
	entries []Entry
	size    int // bytes of all values so far
}

// document adds the entries of one document. If it fails, it also returns the number of the
// faulty line.
func (r *reader) document(body *yaml.Node) (line int, err error) {
	if body.Tag == "!!null" {
		return 0, nil
	}
	if body.Kind != yaml.MappingNode {
		return body.Line, errors.New("not a mapping")
	}

	seen := map[string]int{}
	// The content of a mapping alternates between keys and values.
	for pair := range slices.Chunk(body.Content, 2) {
		key, value := pair[0], pair[1]
		e := Entry{Key: key.Value, Line: key.Line}
		if key.Kind != yaml.ScalarNode || key.Tag == "!!merge" {
			return e.Line, errors.New("a key must be a name, not a merge (<<), an alias or a collection")
		}
		if first, twice := seen[e.Key]; twice {
			return e.Line, fmt.Errorf("%q is already set in line %d", e.Key, first)
		}

		seen[e.Key] = e.Line
		e.Marked = value.Alias != nil ||
			value.Anchor != "" ||
			value.Style&(yaml.TaggedStyle|yaml.LiteralStyle|yaml.FoldedStyle) != 0
		e.Value, err = r.flatten(&e, value, 0)
		if err != nil {
			return e.Line, fmt.Errorf("%s: %w", e.Key, err)
		}
		r.entries = append(r.entries, e)
	}
	return 0, nil
}

// plainTags are the YAML tags that do not change how the text of a value is read.
var plainTags = []string{"!!str", "!!int", "!!float", "!!bool", "!!null", "!!seq", "!!map"}

// IsPlain reports whether n has no tag that would change its meaning, such as !!binary or !include.
func IsPlain(n *yaml.Node) bool {
	return n.Style&yaml.TaggedStyle == 0 || slices.Contains(plainTags, n.Tag)
}

// flatten returns node n as the value of a flag, and sets Items and Compound in e.
func (r *reader) flatten(e *Entry, n *yaml.Node, depth int) (string, error) {
	if n.Alias != nil {
		n = n.Alias
	}
	r.size += len(n.Value) + 1
	switch {
	case depth > maxDepth:
		return "", fmt.Errorf("nested deeper than %d levels", maxDepth)
	case r.size > MaxBytes:
		return "", fmt.Errorf("aliases expand to more than %d bytes", MaxBytes)
	case !IsPlain(n):
		return "", fmt.Errorf("the tag %s is not supported", n.Tag)
	case n.Tag == "!!null":
		return "", nil
	case n.Style&(yaml.LiteralStyle|yaml.FoldedStyle) != 0:
		return strings.TrimSpace(n.Value), nil
	case n.Kind == yaml.ScalarNode:
		return n.Value, nil
	}

	var b strings.Builder
	for i, child := range n.Content {
		part, err := r.flatten(e, child, depth+1)
		if err != nil {
			return "", err
		}
		// In a mapping, the children at odd positions are the values.
		if n.Kind == yaml.MappingNode && i%2 == 1 {
			b.WriteByte('=')
		} else if i > 0 {
			b.WriteByte(',')
		}
		b.WriteString(part)
		if n.Kind == yaml.SequenceNode && depth == 0 {
			e.Items = append(e.Items, part)
		}
	}
	// A list of several values is compound, and so is any mapping that is not empty. Both have more
	// than one child, since a mapping's keys and values are separate children.
	e.Compound = e.Compound || len(n.Content) > 1
	return b.String(), nil
}
