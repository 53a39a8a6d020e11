// Package phrase words lists, counts, findings and next steps for people, and keeps the values that
// went into the words. A program decides by those values, so rewording a text changes no decision.
//
//	text := phrase.Of("node %d has left closed %s", 2, phrase.Keyspaces(names))
//	text.Long  // "node 2 has left closed keyspaces a, b, c, d, e"
//	text.Short // "node 2 has left closed 5 keyspaces (a, b, c, ...)"
package phrase

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
)

// Phrase is a sentence, or a part of one, in two lengths.
type Phrase struct {
	// Long is for logs, JSON and pipes. Short is for the first screen of a terminal or a page.
	Long, Short string
	// Detail is the part that was marked with the function Detail, if any.
	Detail string
	// Values has the values that the phrase mentions, without the words around them. It is only for
	// comparing phrases.
	Values string
}

// Of is like fmt.Sprintf. An argument that is a Phrase keeps its two lengths. Any other argument is
// a value, so pass words that may be reworded in the format or as a Phrase.
func Of(format string, args ...any) Phrase {
	var p Phrase
	long := make([]any, len(args))
	short := make([]any, len(args))
	for i, arg := range args {
		if part, ok := arg.(Phrase); ok {
			long[i], short[i] = part.Long, part.Short
			p.Detail = cmp.Or(p.Detail, part.Detail)
			p.Values += part.Values
		} else {
			long[i], short[i] = arg, arg
			p.Values += strconv.Quote(fmt.Sprint(arg))
		}
	}
	p.Long = fmt.Sprintf(format, long...)
	p.Short = fmt.Sprintf(format, short...)
	return p
}

// Words returns a phrase that mentions no value.
func Words(text string) Phrase { return Phrase{Long: text, Short: text} }

// Detail marks an error or a Phrase as the reason for what a sentence says. A reader who sums up
// several sentences in other words still shows the reason.
func Detail(reason any) Phrase {
	p := Of("%v", reason)
	p.Detail = p.Long
	return p
}

// Join returns the parts with a separator between them.
func Join(parts []Phrase, separator string) (joined Phrase) {
	for i, part := range parts {
		if i == 0 {
			joined = part
		} else {
			joined = Of("%s%s%s", joined, Words(separator), part)
		}
	}
	return joined
}

// keyspacePlaceholder stands for the name of a keyspace in the text of a Step.
const keyspacePlaceholder = "{keyspace}"

// Step is what an operator does next. Two steps are the same if their names and targets are.
type Step struct {
	// Name tells the step from the others that the same kind of finding may have. It travels
	// between nodes, so it must not change when the text does.
	Name string
	// Target has the keyspaces or other names that the step is for, if its text mentions any.
	Target string
	text   string
}

// Next returns a step. targets are the names that text mentions. The text may instead have the
// placeholder {keyspace}, which For fills in.
func Next(name, text string, targets ...string) Step {
	return Step{Name: name, Target: strings.Join(targets, " "), text: text}
}

// For returns the step for some keyspaces. It names the keyspace if there is exactly one.
func (s Step) For(keyspaces ...string) Step {
	if len(keyspaces) != 1 || keyspaces[0] == "" || !strings.Contains(s.text, keyspacePlaceholder) {
		return s
	}
	return Next(s.Name, strings.ReplaceAll(s.text, keyspacePlaceholder, keyspaces[0]), keyspaces[0])
}

// String returns the text, with NAME where the operator has to fill in a keyspace.
func (s Step) String() string { return strings.ReplaceAll(s.text, keyspacePlaceholder, "NAME") }
