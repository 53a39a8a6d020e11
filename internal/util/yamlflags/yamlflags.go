// Package yamlflags reads a YAML or JSON mapping as the values of flags. Each key names a flag, and
// its value is flattened to the text that the command line would have. A list becomes "a,b", and a
// mapping "k=a,l=b".
package yamlflags

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v4"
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
	if err := checkComplexity(text); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	// A file in a code page of Windows is fine while only its comments go beyond ASCII.
	text = strings.ToValidUTF8(text, string(utf8.RuneError))
	var documents []yaml.Node
	if err := yaml.Load([]byte(normalize(text)), &documents, yaml.WithAllDocuments()); err != nil {
		return nil, explain(name, text, err)
	}

	var roots []*yaml.Node
	for _, document := range documents {
		if n := findGarbled(&document); n != nil {
			return nil, fmt.Errorf("%s:%d: not UTF-8: save the file as UTF-8", name, n.Line)
		}
		roots = append(roots, document.Content[0])
	}
	return roots, nil
}

// findGarbled returns the first key or value below n that has lost a character, or nil.
func findGarbled(n *yaml.Node) *yaml.Node {
	if strings.ContainsRune(n.Value, utf8.RuneError) {
		return n
	}
	for _, child := range n.Content {
		if found := findGarbled(child); found != nil {
			return found
		}
	}
	return nil
}

var (
	jsonString       = regexp.MustCompile(`"(?:[^"\\]|\\.)*"`)
	versionDirective = regexp.MustCompile(`(?m)^%YAML 1\.2\b`)
)

// normalize rewrites what the parser does not know. In YAML, it replaces the directive "%YAML 1.2".
// In JSON, it quotes each string anew, which removes the escape \/ and surrogate pairs.
func normalize(text string) string {
	if !json.Valid([]byte(text)) {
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
	{regexp.MustCompile(`^[^#"']*\]:\d`), "has an address that needs quotes"},
	{regexp.MustCompile(`^[^#]*"[^"]*\\`), "has a backslash in double quotes: use single ones"},
}

// explain words the syntax error err. If a line that the parser names has one of the
// commonMistakes, it gives that as the cause. The parser may notice a mistake one line late.
func explain(name, text string, err error) error {
	e, ok := errors.AsType[*yaml.LoadError](err)
	if !ok {
		return fmt.Errorf("%s: %w", name, err)
	} else if e.Mark.Line == 0 {
		return fmt.Errorf("%s: %s", name, e.Message)
	}
	number := 0
	for line := range strings.SplitSeq(text, "\n") {
		number++
		if number != e.Mark.Line && number != e.Mark.Line-1 && number != e.ContextMark.Line {
			continue
		}
		for _, mistake := range commonMistakes {
			if mistake.line.MatchString(line) {
				return fmt.Errorf("%s: line %d %s (%s)", name, number, mistake.cause, e.Message)
			}
		}
	}
	if start := e.ContextMark.Line; start != 0 && start != e.Mark.Line {
		return fmt.Errorf("%s: line %d: %s, %s that begins in line %d",
			name, e.Mark.Line, e.Message, e.ContextMsg, start)
	}
	return fmt.Errorf("%s: line %d: %s", name, e.Mark.Line, e.Message)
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
