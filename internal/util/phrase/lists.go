package phrase

import (
	"fmt"
	"slices"
	"strings"
)

const (
	// A Phrase has a long form for logs and JSON, and a short form for the screen. The long form of
	// a list spells out at most maxLongNames names, of at most maxLongBytes in total. So a sentence
	// with such a list fits the 512 bytes to which flotilla's own protocol limits a text.
	maxLongNames = 16
	maxLongBytes = 384
	// The short form of a list spells out at most maxShortNames names, of at most maxShortBytes in
	// total. A longer list is given as a count, which tells more at a glance.
	maxShortNames = 4
	maxShortBytes = 48
)

func inflect[N int | int64](n N, noun string) string {
	if n == 1 {
		return noun
	}
	return noun + "s"
}

// Plural returns "1 node" or "1004 nodes". Unlike Count, it puts no commas in the number, so it
// suits output that scripts may read.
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

// Nodes returns a phrase that lists nodes by id.
func Nodes[ID ~uint64](ids []ID) Phrase { return List("node", ids) }

// Keyspaces returns a phrase that lists keyspaces by name.
func Keyspaces(names []string) Phrase { return List("keyspace", names) }

// List returns a phrase that lists ids or names in ascending order. Its long form is "node 1",
// "nodes 1, 2" or "nodes 1, 2 and 7 more". Its short form is that of WithExamples. Its Values,
// which serves only to compare phrases, has the names and their count.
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

// Groups returns a phrase that lists groups by id. In the short form, the keyspaces among them
// appear by name, as in "keyspace a and groups 3 and 4". nameOf returns a keyspace's name, or ""
// for a group that is not a keyspace.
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
// have fewer than that. If names is incomplete, or too long for a short list, the result has only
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

// WithExamples is like NamesOrCount. But where that would return only the count, WithExamples adds
// the first names, as in "1,004 nodes (1, 2, 3, ...)".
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

// fitsShortList reports whether names has all count names, and is within the limits of the short
// form. A single name fits whatever its length.
func fitsShortList(names []string, count int) bool {
	if count == 0 || len(names) != count {
		return false
	}
	return count == 1 || (count <= maxShortNames && len(strings.Join(names, ", ")) <= maxShortBytes)
}
