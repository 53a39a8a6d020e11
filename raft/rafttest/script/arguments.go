package script

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"flotilla/raft/rafttest"
	"flotilla/raft/wire"
)

// Arg is one argument of a command. It is either a plain word, which is in Key while Vals is empty,
// or a key with values.
type Arg struct {
	Key  string
	Vals []string
}

// arguments are the arguments of one command of a script. In "deliver 1->2 type=append
// index=(3,4)", 1->2 is a word, and type and index are keys with values. Words are read by their
// position, and values by their key. The methods panic if a word is missing or a number is
// malformed.
type arguments []Arg

// words returns the arguments that have no values. It leaves out the words that choose how much a
// command prints.
func (a arguments) words() []string {
	var w []string
	for _, arg := range a {
		if len(arg.Vals) == 0 && !slices.Contains([]string{"quiet", "brief", "full"}, arg.Key) {
			w = append(w, arg.Key)
		}
	}
	return w
}

// flag reports whether name is among the arguments, as a word without values.
func (a arguments) flag(name string) bool {
	return slices.ContainsFunc(a, func(arg Arg) bool {
		return arg.Key == name && len(arg.Vals) == 0
	})
}

func (a arguments) values(key string) ([]string, bool) {
	for _, arg := range a {
		if arg.Key == key && len(arg.Vals) > 0 {
			return arg.Vals, true
		}
	}
	return nil, false
}

// text returns the value of key, or def if key is not given.
func (a arguments) text(key, def string) string {
	if v, ok := a.values(key); ok {
		return v[0]
	}
	return def
}

// number returns the value of key as a number, or def if key is not given. It panics if the value
// is not a number. The script prints such a panic as the command's output.
func (a arguments) number(key string, def uint64) uint64 {
	v, ok := a.values(key)
	if !ok {
		return def
	}
	return parseNumber(v[0])
}

// nodes returns the values of key as node ids.
func (a arguments) nodes(key string) []wire.NodeID {
	vals, _ := a.values(key)
	var ids []wire.NodeID
	for _, v := range vals {
		if v != "" {
			ids = append(ids, wire.NodeID(parseNumber(v)))
		}
	}
	return ids
}

// node returns word i as a node id.
func (a arguments) node(i int) wire.NodeID { return wire.NodeID(parseNumber(a.word(i))) }

func (a arguments) word(i int) string {
	w := a.words()
	if i >= len(w) {
		panic(fmt.Sprintf("argument %d is missing", i+1))
	}
	return w[i]
}

// count returns word i as a number, or def when there are fewer words.
func (a arguments) count(i, def int) int {
	if i >= len(a.words()) {
		return def
	}
	return int(parseNumber(a.word(i)))
}

func parseNumber(s string) uint64 {
	n, err := strconv.ParseUint(s, 10, 64)
	if err != nil {
		panic(fmt.Sprintf("%q is no number", s))
	}
	return n
}

// matcher returns a predicate for the packets that the arguments select. A packet is a Raft
// message, p.m, on its way through the simulated network.
//
// A word like 1->2 selects the messages from node 1 to node 2. The keys from, to, type, term, index
// and context select by that field of the message, and id selects by the packet's number. A packet
// must match all that is given.
func (a arguments) matcher() func(*packet) bool {
	words, typeName := a.words(), a.text("type", "")
	wanted := rafttest.MessageNamed(typeName)
	return func(p *packet) bool {
		m := &p.m
		if typeName != "" && m.Type != wanted {
			return false
		}
		for _, w := range words {
			if from, to, ok := strings.Cut(w, "->"); ok && (m.From.String() != from || m.To.String() != to) {
				return false
			}
		}
		return a.allows("from", uint64(m.From)) &&
			a.allows("to", uint64(m.To)) &&
			a.allows("term", uint64(m.Term)) &&
			a.allows("index", uint64(m.Index)) &&
			a.allows("id", uint64(p.number)) &&
			a.allows("context", m.Context)
	}
}

// allows reports whether v is among the values of key, or key is not given.
func (a arguments) allows(key string, v uint64) bool {
	vals, ok := a.values(key)
	return !ok || slices.Contains(vals, strconv.FormatUint(v, 10))
}

// parseChanges parses a set of membership changes from pairs of words, such as "promote 4 remove
// 2". The pair "if INDEX" makes the set conditional: it then applies only to the membership with
// that log index, its base.
func parseChanges(words []string) (wire.ChangeSet, error) {
	var set wire.ChangeSet
	for i := 0; i+1 < len(words); i += 2 {
		kind := rafttest.ChangeNamed(words[i])
		number := parseNumber(words[i+1])
		switch {
		case words[i] == "if":
			set.SetBase, set.Base = true, wire.Index(number)
		case kind == 0:
			return set, fmt.Errorf("unknown change %q", words[i])
		default:
			set.Changes = append(set.Changes, wire.Change{Kind: kind, Node: wire.NodeID(number)})
		}
	}
	return set, nil
}

// message builds a Raft message from the arguments, for a script that feeds a core a message which
// no node has sent. Fields that are not given are zero, except the group, which is the cluster's.
func (a arguments) message() wire.Message {
	m := wire.Message{
		Type:     rafttest.MessageNamed(a.text("type", "")),
		Reject:   a.flag("reject"),
		Group:    wire.GroupID(a.number("group", uint64(rafttest.Group))),
		From:     wire.NodeID(a.number("from", 0)),
		To:       wire.NodeID(a.number("to", 0)),
		Term:     wire.Term(a.number("term", 0)),
		LogTerm:  wire.Term(a.number("logterm", 0)),
		Index:    wire.Index(a.number("index", 0)),
		Commit:   wire.Index(a.number("commit", 0)),
		Hint:     wire.Index(a.number("hint", 0)),
		HintTerm: wire.Term(a.number("hintterm", 0)),
		Context:  a.number("context", 0),
	}
	entries, _ := a.values("entries")
	for _, text := range entries {
		m.Entries = append(m.Entries, parseEntry(text))
	}
	return m
}

// parseEntry parses an entry that is written index@term:data, as in 5@2:hello. Without data it is
// an empty entry. A membership change has a plus sign and the words for parseChanges, as in
// 5@2:+promote/4/remove/2.
func parseEntry(text string) wire.Entry {
	position, data, _ := strings.Cut(text, ":")
	index, term, _ := strings.Cut(position, "@")
	e := wire.Entry{
		Index: wire.Index(parseNumber(index)),
		Term:  wire.Term(parseNumber(term)),
		Kind:  wire.EntryEmpty,
	}
	if words, ok := strings.CutPrefix(data, "+"); ok {
		set, err := parseChanges(strings.Split(words, "/"))
		if err != nil {
			panic(err)
		}
		e.Kind, e.Data = wire.EntryChange, wire.AppendChangeSet(nil, &set)
	} else if data != "" {
		e.Kind, e.Data = wire.EntryData, []byte(data)
	}
	return e
}
