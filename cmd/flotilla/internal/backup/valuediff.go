package backup

import (
	"bytes"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/aymanbagabas/go-udiff/lcs"

	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/phrase"
)

// This file formats values, and the differences between them, for people. JSON has whole values.

const (
	// shortValueBytes is how much is shown of a value that is not compared, or of a binary part.
	shortValueBytes = 200
	// textPartBytes is how much is shown of one side of a changed part of a text.
	textPartBytes = 8 << 10
	// No further part of a value is shown after shownParts parts, or shownBytes of output.
	shownParts, shownBytes = 500, 64 << 10
)

// version is a pair with the word that a difference has for it, such as "then".
type version struct {
	when string
	mvccwire.KeyValue
}

func (v version) exists() bool { return v.ModRevision != 0 }

func (v version) label() string { return v.when + describeLease(v.Lease) }

// describeVersions returns indented lines, each after a line feed, that show how two versions of a
// key differ. It shows short values whole, and of long ones each part that has changed.
func describeVersions(a, b version) string {
	isShort := max(len(a.Value), len(b.Value)) <= shortValueBytes
	if a.exists() && b.exists() && !isShort && !bytes.Equal(a.Value, b.Value) {
		return describeParts(a, b)
	}
	var text strings.Builder
	for _, v := range []version{a, b} {
		if v.exists() {
			fmt.Fprintf(&text, "\n    %s: %s", v.label(), shorten(v.Value, shortValueBytes))
		}
	}
	return text.String()
}

func describeParts(a, b version) string {
	isText := utf8.Valid(a.Value) && utf8.Valid(b.Value)
	hasLines := isText && bytes.Contains(bytes.TrimSuffix(a.Value, []byte("\n")), []byte("\n"))
	parts := changedParts(a.Value, b.Value)

	var out strings.Builder
	for i, p := range parts {
		if i == shownParts || out.Len() > shownBytes {
			out.WriteString(describeRest(parts[i:], a.when, b.when))
			break
		}
		p = withContext(a.Value, b.Value, p, isText)
		if hasLines {
			fmt.Fprintf(&out, "\n    at line %d", 1+bytes.Count(a.Value[:p.Start], []byte("\n")))
		} else {
			fmt.Fprintf(&out, "\n    at byte %d", p.Start)
		}
		for _, line := range partLines(a.Value, p.Start, p.End, b.Value, isText) {
			fmt.Fprintf(&out, "\n      %s: %s", a.label(), line)
		}
		for _, line := range partLines(b.Value, p.ReplStart, p.ReplEnd, a.Value, isText) {
			fmt.Fprintf(&out, "\n      %s: %s", b.label(), line)
		}
	}
	return out.String()
}

// describeRest says how much the parts that are not shown take.
func describeRest(parts []lcs.Diff, whenA, whenB string) string {
	var sizeA, sizeB int64
	for _, p := range parts {
		sizeA, sizeB = sizeA+int64(p.End-p.Start), sizeB+int64(p.ReplEnd-p.ReplStart)
	}
	return fmt.Sprintf("\n    not shown: %s, with %s %s and %s %s; -o json has the whole values",
		phrase.Plural(len(parts), "more change"), phrase.Size(sizeA), whenA, phrase.Size(sizeB), whenB)
}

// partLines formats value[start:end]. Dots mark where a line goes on. other is the value that it is
// compared with.
func partLines(value []byte, start, end int, other []byte, isText bool) (lines []string) {
	part, limit := value[start:end], shortValueBytes
	if len(part) == 0 {
		return nil
	}
	if isText {
		limit = textPartBytes
	}
	shown := firstBytes(part, limit)

	if isText {
		for line := range bytes.Lines(shown) {
			lines = append(lines, escapeText(bytes.TrimSuffix(line, []byte("\n"))))
		}
	} else {
		lines = []string{fmt.Sprintf("%q", shown)}
	}
	if start > 0 && (!isText || !beginsLine(value, start)) {
		lines[0] = "..." + lines[0]
	}
	switch last := &lines[len(lines)-1]; {
	case len(shown) < len(part):
		*last += describeOmitted(len(part) - len(shown))
	case end < len(value) && (!isText || !beginsLine(value, end)):
		*last += "..."
	case isText && !beginsLine(value, end) && bytes.HasSuffix(other, []byte("\n")):
		*last += " (no line feed at the end)"
	}
	return lines
}

// escapeText is like escape.Bytes, but does not quote a line for its quotes or backslashes, of
// which JSON is full. It does quote a line whose end could not be seen.
func escapeText(line []byte) string {
	text := string(line)
	if text == "" || strings.HasSuffix(text, " ") || escape.Line(text) != text {
		return fmt.Sprintf("%q", line)
	}
	return text
}

// shorten returns one line with at most limit bytes of a value, which says how much is left out.
func shorten(value []byte, limit int) string {
	shown := firstBytes(value, limit)
	switch {
	case len(shown) < len(value):
		return escape.Bytes(shown) + describeOmitted(len(value)-len(shown))
	case len(bytes.TrimSpace(value)) < len(value):
		return fmt.Sprintf("%q", value) // Otherwise nobody would see the spaces around it.
	}
	return escape.Bytes(value)
}

func describeOmitted(size int) string { return "... (" + phrase.Size(int64(size)) + " more)" }

// firstBytes returns at most limit bytes of value, and splits no character.
func firstBytes(value []byte, limit int) []byte {
	if len(value) <= limit {
		return value
	}
	for i := 1; i < utf8.UTFMax && !utf8.RuneStart(value[limit]); i++ {
		limit--
	}
	return value[:limit]
}
