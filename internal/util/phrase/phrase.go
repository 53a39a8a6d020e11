// Package phrase builds the texts with which a cluster's status describes problems (findings), and
// tells the operator what to do next.
//
// A text is built in two lengths. It also keeps the values that it mentions, such as node ids and
// names, apart from its words. Code that compares two texts looks only at those values, so
// rewording a text does not change what the program does.
//
//	text := phrase.Of("node %d cannot open %s", 2, phrase.Keyspaces(names))
//	text.Long  // "node 2 cannot open keyspaces a, b, c, d, e"
//	text.Short // "node 2 cannot open 5 keyspaces (a, b, c, ...)"
package phrase

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
)

// Phrase is a sentence, or a part of one, in two lengths.
type Phrase struct {
	// Long is the full text, for logs, JSON and pipes. Short abbreviates long lists, for the
	// summary in a terminal or on a web page.
	Long, Short string
	// Detail is the part of the text that gives a reason, such as an error message. It is set by
	// the function Detail, and may be empty.
	Detail string
	// Values has the values that the phrase mentions, without the words around them. It is only for
	// comparing phrases.
	Values string
}

// Of formats a phrase like fmt.Sprintf. An argument that is a Phrase contributes its Long to the
// result's Long, and its Short to the result's Short. Any other argument is also recorded in
// Values. So words that may be reworded belong in the format or in a Phrase, and not in a string
// argument.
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

// Detail marks an error or a Phrase as the reason for what a sentence says. Code that replaces
// several sentences by a summary can then still show the reason.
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

// Step is advice on what an operator should do next about a finding. Two steps count as the same if
// they have the same Name and Target, whatever their texts are.
type Step struct {
	// Name distinguishes the step from the other steps for the same kind of finding. Nodes of
	// different versions exchange it, so it must not change when the text does.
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

// For returns the step with its placeholder replaced by the keyspace's name, if exactly one
// keyspace is given. Otherwise it returns s unchanged.
func (s Step) For(keyspaces ...string) Step {
	if len(keyspaces) != 1 || keyspaces[0] == "" || !strings.Contains(s.text, keyspacePlaceholder) {
		return s
	}
	return Next(s.Name, strings.ReplaceAll(s.text, keyspacePlaceholder, keyspaces[0]), keyspaces[0])
}

// String returns the text, with NAME where the operator has to fill in a keyspace.
func (s Step) String() string { return strings.ReplaceAll(s.text, keyspacePlaceholder, "NAME") }
