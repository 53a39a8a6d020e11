package catalog

import (
	"encoding/binary"
	"fmt"
	"iter"
	"math"
	"slices"
	"sort"

	"flotilla/raft/wire"
)

// RevokedNames is a compact table of the keyspace names whose certificates are revoked. It is used
// from upgrade level 5 on.
//
// Each entry is a Revocation of the kind RevokedKeyspace, which refuses the certificates of the
// keyspace with that Name. At is when it was made, and Until is when those certificates have
// expired anyway. Node, Origin and Note only say where it comes from. Each tenant that leaves adds
// an entry, which stays for years. So the entries are kept apart from the revocations of single
// certificates (DESIGN.md#revocations).
//
// Each element of the slice is a page: up to namesPerPage revocations, encoded by encodePage. The
// revocations are sorted by name, within pages and across them. A table is never modified. A change
// makes a new table in which one page is replaced, so successive versions of the catalog share the
// other pages. FORMAT.md has the layout. The methods are safe to call on
// malformed pages.
type RevokedNames []string

const (
	// pageHeaderBytes is the size of a page's header, which holds the earliest Until in the page.
	// So only the pages with an expired entry have to be decoded.
	pageHeaderBytes = 8
	// fieldsChanged is a flag in the first byte of an entry. It is set if the entry's Until, Node,
	// Origin or Note differs from the previous entry's, in which case all four are stored.
	fieldsChanged = 0x80
)

// All yields the revocations in the order of their names.
func (t RevokedNames) All() iter.Seq[Revocation] {
	return func(yield func(Revocation) bool) {
		for _, page := range t {
			for p := readPage(page); p.next(); {
				if !yield(p.revocation()) {
					return
				}
			}
		}
	}
}

// From returns the page in which name belongs and all later pages.
func (t RevokedNames) From(name string) RevokedNames { return t[t.pageOf(name):] }

// Bytes returns the size of all pages.
func (t RevokedNames) Bytes() (n int) {
	for _, page := range t {
		n += len(page)
	}
	return n
}

// Diff compares t with an earlier table, was. It leaves out the pages that both have in common at
// their beginning and at their end. dropped is what remains of was, and added is what remains of t.
func (t RevokedNames) Diff(was RevokedNames) (dropped, added RevokedNames) {
	if equalLists(was, t) {
		return nil, nil
	}
	for len(was) > 0 && len(t) > 0 && was[0] == t[0] {
		was, t = was[1:], t[1:]
	}
	for len(was) > 0 && len(t) > 0 && was[len(was)-1] == t[len(t)-1] {
		was, t = was[:len(was)-1], t[:len(t)-1]
	}
	return was, t
}

// find returns the revocation of the keyspace name. It reads one page and allocates nothing,
// because every TLS handshake calls it.
func (t RevokedNames) find(name string) (Revocation, bool) {
	if len(t) == 0 {
		return Revocation{}, false
	}
	for p := readPage(t[t.pageOf(name)]); p.next(); {
		if string(p.name[:p.nameBytes]) == name {
			p.entry.Name = name
			return p.entry, true
		}
	}
	return Revocation{}, false
}

// pageOf returns the index of the page in which name belongs: the last page whose first name is not
// above name, or 0 if there is none.
func (t RevokedNames) pageOf(name string) int {
	return max(sort.Search(len(t), func(i int) bool { return firstName(t[i]) > name })-1, 0)
}

// with returns a table that has r, in place of any revocation of its name.
func (t RevokedNames) with(r Revocation) RevokedNames {
	return t.edit(r.Name, func(page []Revocation) []Revocation {
		i, found := slices.BinarySearchFunc(page, r, Revocation.Compare)
		if !found {
			return slices.Insert(page, i, r)
		}
		page[i] = r
		return page
	})
}

// without returns a table that has no revocation of this name.
func (t RevokedNames) without(name string) RevokedNames {
	return t.edit(name, func(page []Revocation) []Revocation {
		return slices.DeleteFunc(page, func(r Revocation) bool { return r.Name == name })
	})
}

// edit returns a new table in which the page for name is replaced. change gets the revocations of
// that page, and returns the new ones. If no revocation is left, the table is nil.
func (t RevokedNames) edit(name string, change func([]Revocation) []Revocation) RevokedNames {
	// t[from:to] is that one page, or no page if the table is empty.
	from := t.pageOf(name)
	to := min(from+1, len(t))
	changed := change(slices.Collect(t[from:to].All()))
	return slices.Concat(t[:from], packNames(changed), t[to:])
}

// withoutExpired returns a table without the revocations that have expired at the time now.
func (t RevokedNames) withoutExpired(now uint64) (kept RevokedNames) {
	// A page has an expired entry if the earliest Until, which is in its header, has expired.
	hasExpired := func(page string) bool {
		return len(page) >= pageHeaderBytes && expired(binary.BigEndian.Uint64([]byte(page[:pageHeaderBytes])), now)
	}
	if !slices.ContainsFunc(t, hasExpired) {
		return t
	}

	for i, page := range t {
		if !hasExpired(page) {
			kept = append(kept, page)
			continue
		}
		left := slices.DeleteFunc(slices.Collect(t[i:i+1].All()), func(r Revocation) bool {
			return expired(r.Until, now)
		})
		kept = append(kept, packNames(left)...)
	}
	return kept
}

// validate checks that the names are valid and sorted, and that each page is as encodePage
// writes it.
func (t RevokedNames) validate() error {
	last := ""
	for i, page := range t {
		list := slices.Collect(t[i : i+1].All())
		if len(list) == 0 || len(list) > namesPerPage || encodePage(list) != page {
			return fmt.Errorf("page %d of the revoked names is malformed", i)
		}
		for _, r := range list {
			if r.Name <= last || r.Validate() != nil || max(r.At, r.Until, uint64(r.Node)) > wire.MaxNumber {
				return fmt.Errorf("the revoked name %q is invalid or out of order", r.Name)
			}
			last = r.Name
		}
	}
	return nil
}

// packNames encodes a sorted list in as few pages as possible. The pages are about equally full, so
// a page that overflows splits in the middle.
func packNames(list []Revocation) (t RevokedNames) {
	for pages := (len(list) + namesPerPage - 1) / namesPerPage; pages > 0; pages-- {
		n := len(list) / pages
		t, list = append(t, encodePage(list[:n])), list[n:]
	}
	return t
}

// encodePage encodes a sorted list as one page. After the header, each revocation is written as its
// difference from the previous one:
//   - a byte with the length of the prefix that the two names share, and the flag fieldsChanged
//   - a byte with the length of the rest of the name, and that rest
//   - the difference of At, as a signed varint
//   - with fieldsChanged only: Until, Node and Origin as varints, and Note after a byte with its
//     length
func encodePage(list []Revocation) string {
	// The capacity is only a guess, of 16 bytes for each entry.
	b := make([]byte, pageHeaderBytes, 16*len(list)+pageHeaderBytes)
	earliest := uint64(math.MaxUint64)
	previous := Revocation{}
	for _, r := range list {
		shared := sharedPrefixLen(previous.Name, r.Name)
		head := len(b)
		b = append(append(b, byte(shared), byte(len(r.Name)-shared)), r.Name[shared:]...)
		b = binary.AppendVarint(b, int64(r.At-previous.At))
		if r.Until != previous.Until || r.Node != previous.Node ||
			r.Origin != previous.Origin || r.Note != previous.Note {
			b[head] |= fieldsChanged
			for _, n := range [...]uint64{r.Until, uint64(r.Node), r.Origin} {
				b = binary.AppendUvarint(b, n)
			}
			b = append(append(b, byte(len(r.Note))), r.Note...)
		}
		earliest, previous = min(earliest, r.Until), r
	}
	// Fill in the header.
	binary.BigEndian.PutUint64(b, earliest)
	return string(b)
}

// sharedPrefixLen returns the number of bytes that a and b have in common at their beginning.
func sharedPrefixLen(a, b string) int {
	n := 0
	for n < min(len(a), len(b)) && a[n] == b[n] {
		n++
	}
	return n
}

// pageReader decodes what encodePage writes. It reads zeros past the end of a truncated page, and
// leaves it to validate to notice that.
type pageReader struct {
	rest string
	// entry is the revocation that was read last. Its name is kept in name[:nameBytes] instead of
	// entry.Name, so that reading allocates nothing.
	entry     Revocation
	name      [maxName]byte
	nameBytes int
}

func readPage(page string) pageReader {
	return pageReader{rest: page[min(pageHeaderBytes, len(page)):], entry: Revocation{Kind: RevokedKeyspace}}
}

// firstName returns the lowest name of a page, which is written in full.
func firstName(page string) string {
	p := readPage(page)
	p.takeByte() // skip the length of the shared prefix, which is 0
	return p.take(p.takeByte())
}

// next decodes the next entry, and returns false at the end of the page.
func (p *pageReader) next() bool {
	if p.rest == "" {
		return false
	}
	// Keep the shared prefix of the previous name, and copy the rest of the name after it.
	head := p.takeByte()
	shared := min(head&^fieldsChanged, p.nameBytes)
	suffix := p.take(p.takeByte())
	p.nameBytes = shared + copy(p.name[shared:], suffix)
	p.entry.At += p.takeDifference()
	if head&fieldsChanged != 0 {
		p.entry.Until = p.takeNumber()
		p.entry.Node = wire.NodeID(p.takeNumber())
		p.entry.Origin = p.takeNumber()
		p.entry.Note = p.take(p.takeByte())
	}
	return true
}

func (p *pageReader) revocation() Revocation {
	r := p.entry
	r.Name = string(p.name[:p.nameBytes])
	return r
}

// take consumes n bytes, or all that are left.
func (p *pageReader) take(n int) string {
	taken := p.rest[:min(n, len(p.rest))]
	p.rest = p.rest[len(taken):]
	return taken
}

func (p *pageReader) takeByte() int {
	if b := p.take(1); b != "" {
		return int(b[0])
	}
	return 0
}

// takeNumber consumes an unsigned varint. It returns 0 and consumes nothing if that is malformed.
func (p *pageReader) takeNumber() uint64 {
	n, size := binary.Uvarint([]byte(p.rest[:min(binary.MaxVarintLen64, len(p.rest))]))
	p.take(max(size, 0))
	return n
}

// takeDifference consumes a signed varint. It undoes the zigzag encoding as binary.Varint does. A
// negative number comes back in two's complement, so that adding it to a uint64 subtracts.
func (p *pageReader) takeDifference() uint64 {
	zigzag := p.takeNumber()
	if negative := zigzag&1 != 0; negative {
		return ^(zigzag >> 1)
	}
	return zigzag >> 1
}

// Renewed returns t in which the revocation of name, if there is one, also covers the certificates
// that were issued up to the Unix time at. It is exported for flotilla's own packages.
func (t RevokedNames) Renewed(name string, at uint64) RevokedNames {
	r, found := t.find(name)
	if !found {
		return t
	}
	r.At = max(r.At, at)
	return t.with(r.Final())
}
