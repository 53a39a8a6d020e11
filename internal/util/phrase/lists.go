package phrase

import (
	"fmt"
	"slices"
	"strings"
)

const (
	// A Phrase has a long form for logs and JSON, and a short one for the screen. The long form of
	// a list spells out up to maxLongNames names in maxLongBytes, so that a sentence with it fits
	// the 512 bytes that the native protocol allows a text.
	maxLongNames = 16
	maxLongBytes = 384
	// The short form of a list has up to maxShortNames names in maxShortBytes. A longer list is
	// given as a count, which tells more at a glance.
	maxShortNames = 4
	maxShortBytes = 48
)

func inflect[N int | int64](n N, noun string) string {
	if n == 1 {
		return noun
	}
	return noun + "s"
}

// Plural returns "1 node" or "1004 nodes". It suits output that scripts may read.
func Plural[N int | int64](n N, noun string) string { return fmt.Sprint(n, " ", inflect(n, noun)) }

// Count returns "1 node" or "1,004 nodes".
func Count[N int | int64](n N, noun string) string { return Number(n) + " " + inflect(n, noun) }

// Number returns n with commas between its thousands.
func Number[N int | int64](n N) string {
	if n < 1000 {
		return fmt.Sprint(n)
	}
	return fmt.Sprintf("%s,%03d", Number(n/1000), n%1000)
}

// Nodes lists nodes by id.
func Nodes[ID ~uint64](ids []ID) Phrase { return List("node", ids) }

// Keyspaces lists keyspaces by name.
func Keyspaces(names []string) Phrase { return List("keyspace", names) }

// List lists ids or names in ascending order. The long form is "node 1", "nodes 1, 2" or
// "nodes 1, 2 and 7 more", and the short form is that of WithExamples.
func List[ID ~uint64 | ~string](noun string, ids []ID) Phrase {
	var names []string
	bytesLeft := maxLongBytes
	for _, id := range slices.Sorted(slices.Values(ids))[:min(len(ids), maxLongNames)] {
		name := fmt.Sprint(id)
		bytesLeft -= len(name)
		if bytesLeft < 0 {
			break
		}
		names = append(names, name)
	}

	long := inflect(len(ids), noun) + " " + strings.Join(names, ", ")
	if more := len(ids) - len(names); more > 0 {
		long += fmt.Sprintf(" and %d more", more)
	}
	return Phrase{
		Long:   long,
		Short:  WithExamples(noun, names, len(ids)),
		Values: fmt.Sprintf("%q%d;", names, len(ids)),
	}
}

// Groups lists groups by id. The short form has the keyspaces among them by name, as in "keyspace a
// and groups 3 and 4". nameOf returns "" for a group that is not a keyspace.
func Groups[ID ~uint64](ids []ID, nameOf func(ID) string) Phrase {
	p := List("group", ids)
	if len(ids) > maxLongNames {
		p.Short = Count(len(ids), "group")
		return p
	}

	var keyspaces, others []string
	for _, id := range slices.Sorted(slices.Values(ids)) {
		if name := nameOf(id); name != "" {
			keyspaces = append(keyspaces, name)
		} else {
			others = append(others, fmt.Sprint(id))
		}
	}
	if len(keyspaces) > 0 {
		p.Short = WithExamples("keyspace", keyspaces, len(keyspaces))
		if len(others) > 0 {
			p.Short += " and " + WithExamples("group", others, len(others))
		}
	}
	return p
}

// NamesOrCount returns "node 1" or "nodes 1, 2 and 3". count is the number of things, and names may
// have only the first of them. If names is incomplete or too long for a short list, it returns only
// the count, as in "1,004 nodes".
func NamesOrCount(noun string, names []string, count int) string {
	switch {
	case !fitsShortList(names, count):
		return Count(count, noun)
	case count == 1:
		return noun + " " + names[0]
	}
	return inflect(count, noun) + " " + strings.Join(names[:count-1], ", ") + " and " + names[count-1]
}

// WithExamples is like NamesOrCount, but follows a count with the first names, as in "1,004 nodes
// (1, 2, 3, ...)".
func WithExamples(noun string, names []string, count int) string {
	if len(names) == 0 || fitsShortList(names, count) {
		return NamesOrCount(noun, names, count)
	}
	shown := 1
	for shown < min(len(names), maxShortNames-1) && fitsShortList(names[:shown+1], shown+1) {
		shown++
	}
	return fmt.Sprintf("%s (%s, ...)", Count(count, noun), strings.Join(names[:shown], ", "))
}

func fitsShortList(names []string, count int) bool {
	if count == 0 || len(names) != count {
		return false
	}
	return count == 1 || count <= maxShortNames && len(strings.Join(names, ", ")) <= maxShortBytes
}
