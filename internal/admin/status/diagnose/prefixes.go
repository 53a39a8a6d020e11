package diagnose

import (
	"bytes"
	"cmp"
	"encoding/json"
	"slices"
	"unicode/utf8"

	"flotilla/internal/util/textutil"
)

const (
	// MaxLength is the length of the longest prefix, in bytes. Keys that differ only after that
	// length count as one prefix.
	MaxLength = 256
	// maxRows is the most rows in a result, so that it fits on one screen.
	maxRows = 12
	// separators are the characters that end a segment of a path. Dots and dashes are not among
	// them, because they are common within names.
	separators = "/:|#\\"
)

// Usage is the space that a set of keys takes in its keyspace.
type Usage struct {
	// Keys and LiveBytes count the current versions. Versions and HistoryBytes count replaced
	// versions and deletions.
	Keys         int64 `json:"keys"`
	LiveBytes    int64 `json:"live_bytes"`
	Versions     int64 `json:"old_versions"`
	HistoryBytes int64 `json:"history_bytes"`
}

// Bytes returns live data and history together.
func (u Usage) Bytes() int64 { return u.LiveBytes + u.HistoryBytes }

// Add adds other to u.
func (u *Usage) Add(other Usage) {
	*u = Usage{
		u.Keys + other.Keys, u.LiveBytes + other.LiveBytes, u.Versions + other.Versions,
		u.HistoryBytes + other.HistoryBytes,
	}
}

// PrefixRow is the usage of all keys that begin with Prefix or, with SingleKey, of that key alone.
type PrefixRow struct {
	Prefix    []byte `json:"prefix_base64"`
	SingleKey bool   `json:"single_key,omitzero"`
	// Depth is the row's level of nesting: the number of other rows whose prefix covers it.
	Depth uint8 `json:"depth"`
	Usage
}

// MarshalJSON adds the prefix as text, in which bytes that are not printable are spelled out.
func (r PrefixRow) MarshalJSON() ([]byte, error) {
	type fields PrefixRow
	return json.Marshal(struct {
		Text string `json:"prefix"`
		fields
	}{string(textutil.AppendEscaped(nil, r.Prefix, "")), fields(r)})
}

// PrefixListing lists the prefixes that take the most space in a keyspace, at one revision.
type PrefixListing struct {
	Revision int64 `json:"revision"`
	// TotalBytes is the size of all keys and their history. It is always exact.
	TotalBytes int64 `json:"total_bytes"`
	// Estimated says that the rows come from a random sample.
	Estimated bool `json:"estimated"`
	// Provisional says that part of the sample was unusable, because it fell on versions that are
	// compacted but still in the file. A later estimate will be more accurate.
	Provisional bool        `json:"provisional,omitzero"`
	Rows        []PrefixRow `json:"rows,omitzero"`
}

// PrefixFinder finds the key prefixes under which most of a keyspace's bytes are.
//
// No fixed depth suits all keyspaces: /registry/ says nothing about a Kubernetes cluster, and a
// list of its pods says too much. So the result is a small tree of rows, like the output of du,
// which goes deeper only where a prefix stands out from its siblings. It is made in two phases:
//
//  1. Add gets the keys in order, and walks their radix tree without building it. Only the nodes on
//     the path to the latest key can still grow. Any other node is finished, and its usage is added
//     to its parent. It is then forgotten, unless it has at least 1 % of the total, which makes it
//     a candidate for a row. So the memory does not depend on the number of keys.
//  2. Rows chooses the rows from those candidates.
//
// For example, after the keys /a/x and /a/y, the path holds the root, the node /a/ and the leaf
// /a/y. The next key, /b, shares only "/" with them. So Add finishes the leaf and the node /a/,
// and the path then holds the root, the node / and the leaf /b.
type PrefixFinder struct {
	total   int64
	lastKey []byte       // the latest key, cut at MaxLength
	path    []prefixNode // the nodes from the root to lastKey, by rising length
}

// prefixNode is a node of the radix tree. It stands for the keys that begin with
// PrefixFinder.lastKey[:length]. The special length len(lastKey)+1 marks a leaf, which stands for
// lastKey alone.
type prefixNode struct {
	length int
	Usage
	// parts holds the candidates among the finished nodes below this one.
	parts []candidate
}

// candidate is a possible row of the result: a prefix or a single key with at least 1 % of the
// total. parts are the candidates within it. PrefixFinder.choose decides at the end which
// candidates become rows.
type candidate struct {
	PrefixRow
	parts []candidate
}

// NewPrefixFinder returns a PrefixFinder for keys whose Usage.Bytes add up to total.
func NewPrefixFinder(total int64) *PrefixFinder {
	return &PrefixFinder{total: total, path: []prefixNode{{}}}
}

// Add counts a key, which must not sort before the previous one. It does not keep the slice.
func (f *PrefixFinder) Add(key []byte, u Usage) {
	key = key[:min(len(key), MaxLength)]
	if !bytes.Equal(key, f.lastKey) {
		shared := 0
		for shared < min(len(key), len(f.lastKey)) && key[shared] == f.lastKey[shared] {
			shared++
		}
		// The new key shares only this many bytes with the previous key, so the nodes with longer
		// prefixes are finished. The new key then becomes a leaf at the end of the path.
		f.finishLongerThan(shared)
		f.lastKey = append(f.lastKey[:0], key...)
		f.path = append(f.path, prefixNode{length: len(key) + 1})
	}
	f.path[len(f.path)-1].Add(u)
}

// finishLongerThan finishes the nodes on the path whose prefix is longer than length, and adds each
// to its parent.
func (f *PrefixFinder) finishLongerThan(length int) {
	for f.path[len(f.path)-1].length > length {
		n := f.path[len(f.path)-1]
		f.path = f.path[:len(f.path)-1]
		// If the new key branches off between n and its parent, insert a node for the
		// shared prefix.
		if f.path[len(f.path)-1].length < length {
			f.path = append(f.path, prefixNode{length: length})
		}
		parent := &f.path[len(f.path)-1]
		parent.Add(n.Usage)
		// Only a node with at least 1 % of the total can become a row.
		if n.Bytes() > 0 && n.Bytes()*100 >= f.total {
			parent.parts = append(parent.parts, f.candidatesOf(n, parent.length)...)
		}
	}
}

// candidatesOf turns a finished node into candidates.
//
// A node's prefix ends wherever its keys happen to differ, such as at /registry/pods/ku. So
// candidatesOf tries to shorten it to a name that a person would use, here /registry/pods/. The
// name must be longer than the parent's prefix, or it would cover other keys too. If there is such
// a name, the node becomes one candidate with it. Otherwise candidatesOf returns the candidates
// within the node.
func (f *PrefixFinder) candidatesOf(n prefixNode, parentLength int) []candidate {
	// The node is a leaf. It is a single key, unless the key was cut at MaxLength.
	if n.length > len(f.lastKey) {
		return []candidate{{
			Prefix:    bytes.Clone(f.lastKey),
			SingleKey: len(f.lastKey) < MaxLength,
			Usage:     n.Usage,
		}}
	}

	end := bytes.LastIndexAny(f.lastKey[:n.length], separators) + 1
	if end <= 1 { // The prefix has no separator, or only a leading one.
		end = f.wordEnd(n, parentLength)
	}
	if end <= parentLength {
		return n.parts
	}
	return []candidate{{PrefixRow{Prefix: bytes.Clone(f.lastKey[:end]), Usage: n.Usage}, n.parts}}
}

// wordEnd finds a name for a node whose prefix has no separator, by cutting off the digits at its
// end: "user" for user0001 to user0999. It returns the length of that name, or 0 if the node should
// not be a row.
func (f *PrefixFinder) wordEnd(n prefixNode, parentLength int) int {
	var named int64
	for _, p := range n.parts {
		if !p.SingleKey {
			named += p.Bytes()
		}
	}
	// If more than half of the node is already under named prefixes, it needs no name: "/re" adds
	// nothing to /registry/ and /reports/.
	if named*2 > n.Bytes() {
		return 0
	}

	// Cut off the trailing digits, unless the prefix has nothing else. Then back up to the start of
	// a UTF-8 character.
	end := cmp.Or(len(bytes.TrimRight(f.lastKey[:n.length], "0123456789")), n.length)
	for end < len(f.lastKey) && !utf8.RuneStart(f.lastKey[end]) && utf8.Valid(f.lastKey) {
		end--
	}
	// A name that is only one byte longer than the parent's prefix is just the next digit of a
	// number or a hash.
	if parentLength > 0 && end <= parentLength+1 {
		return 0
	}
	return end
}

// Rows returns the result, after all keys have been added. Each row is followed by the rows within
// it, and siblings are sorted by size, the largest first. The smallest rows are dropped if there
// are more than maxRows.
func (f *PrefixFinder) Rows() []PrefixRow {
	f.finishLongerThan(0)
	rows := flatten(nil, f.choose(f.path[0].parts, 0), 0)
	for len(rows) > maxRows {
		smallest := 0
		for i, r := range rows {
			// Among rows of equal size take the last, so that a row is never removed before the
			// rows within it.
			if r.Bytes() <= rows[smallest].Bytes() {
				smallest = i
			}
		}
		rows = slices.Delete(rows, smallest, smallest+1)
	}
	return rows
}

// choose returns the candidates that stand out among their siblings. It takes them from the largest
// down. A candidate stands out if it has over 5 % of the keyspace, or over a tenth of remaining.
// remaining starts as the bytes of the parent, and shrinks by each chosen candidate.
//
// For example, if a parent has 100 MB and its largest child 80 MB, the next child stands out with
// more than 2 MB. At the top level remaining is 0, so every candidate stands out.
func (f *PrefixFinder) choose(parts []candidate, remaining int64) (chosen []candidate) {
	slices.SortStableFunc(parts, largerFirst)
	for _, p := range parts {
		largeInKeyspace := p.Bytes()*20 > f.total
		largeAmongSiblings := p.Bytes()*10 > remaining
		if !largeInKeyspace && !largeAmongSiblings {
			break
		}
		remaining -= p.Bytes()
		p.parts = f.choose(p.parts, p.Bytes())
		if f.redundant(p) {
			chosen = append(chosen, p.parts...)
		} else {
			chosen = append(chosen, p)
		}
	}
	slices.SortStableFunc(chosen, largerFirst)
	return chosen
}

// redundant reports whether a row for p would add nothing to the rows for the candidates within it.
// That is so in two cases:
//   - One of those candidates has at least 95 % of p's bytes.
//   - p has at least 99 % of the keyspace. Its candidates together have at least 80 % of p's bytes,
//     and are not all single keys.
func (f *PrefixFinder) redundant(p candidate) bool {
	var listed int64
	onlyKeys := true
	for _, within := range p.parts {
		if within.Bytes()*100 >= p.Bytes()*95 {
			return true
		}
		listed = listed + within.Bytes()
		onlyKeys = onlyKeys && within.SingleKey
	}
	isWholeKeyspace := p.Bytes()*100 >= f.total*99
	mostlyListed := listed*100 >= p.Bytes()*80
	return isWholeKeyspace && mostlyListed && !onlyKeys
}

func largerFirst(a, b candidate) int { return cmp.Compare(b.Bytes(), a.Bytes()) }

// flatten appends the tree of candidates to rows, each candidate before those within it.
func flatten(rows []PrefixRow, parts []candidate, depth uint8) []PrefixRow {
	for _, p := range parts {
		p.Depth = depth
		rows = flatten(append(rows, p.PrefixRow), p.parts, depth+1)
	}
	return rows
}
