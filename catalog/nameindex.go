package catalog

import (
	"hash/crc32"
	"slices"
	"strings"

	"flotilla/raft/wire"
)

// nameEntry is an element of a list that is sorted by name, such as View.Names.
type nameEntry = Keyspace

func compareNames(a, b nameEntry) int { return strings.Compare(a.Name, b.Name) }

func searchName(list []nameEntry, name string) (int, bool) {
	return slices.BinarySearchFunc(list, nameEntry{Name: name}, compareNames)
}

func findName(list []nameEntry, name string) (wire.GroupID, bool) {
	i, found := searchName(list, name)
	if !found {
		return 0, false
	}
	return list[i].Group, true
}

// withName adds a name that list lacks. It writes to list.
func withName(list []nameEntry, name string, id wire.GroupID) []nameEntry {
	i, _ := searchName(list, name)
	return slices.Insert(list, i, nameEntry{name, id})
}

// withoutName removes name, if list has it. It writes to list, and returns nil for an empty one.
func withoutName(list []nameEntry, name string) []nameEntry {
	if i, found := searchName(list, name); found {
		list = slices.Delete(list, i, i+1)
	}
	if len(list) == 0 {
		return nil
	}
	return list
}

// nameBuckets is the square root of maxGroups, at which a change of a NameIndex copies least.
const nameBuckets = 128

// NameIndex maps the names of the named groups to their ids. It is exported only as the type of
// View.PlainNames.
//
// A published index is immutable, so a change must copy what it touches. The index is therefore
// split by the hash of the name into nameBuckets sorted lists. An empty list is nil, and so is an
// empty index, so that equal contents give equal values.
type NameIndex [][]nameEntry

func bucketOf(name string) int { return int(crc32.ChecksumIEEE([]byte(name)) % nameBuckets) }

func (x NameIndex) find(name string) (wire.GroupID, bool) {
	if x == nil {
		return 0, false
	}
	return findName(x[bucketOf(name)], name)
}

// with returns a copy of x that also has name.
func (x NameIndex) with(name string, id wire.GroupID) NameIndex {
	next, i := make(NameIndex, nameBuckets), bucketOf(name)
	copy(next, x)
	next[i] = withName(slices.Clone(next[i]), name, id)
	return next
}

// without returns a copy of x that lacks name.
func (x NameIndex) without(name string) NameIndex {
	next, i := make(NameIndex, nameBuckets), bucketOf(name)
	copy(next, x)
	next[i] = withoutName(slices.Clone(next[i]), name)
	if !slices.ContainsFunc(next, func(list []nameEntry) bool { return list != nil }) {
		return nil
	}
	return next
}

// plainNamesOf builds the index View.PlainNames from a table of groups.
func plainNamesOf(groups []Group) (x NameIndex) {
	for i := range groups {
		g := &groups[i]
		if g.PlainName == "" {
			continue
		}
		if x == nil {
			x = make(NameIndex, nameBuckets)
		}
		bucket := bucketOf(g.PlainName)
		x[bucket] = withName(x[bucket], g.PlainName, g.ID)
	}
	return x
}

// buildIndexes derives both indexes of names from s.Groups.
func (s *View) buildIndexes() {
	s.Names = namesOf(s.Groups)
	s.PlainNames = plainNamesOf(s.Groups)
}

// indexPlainName updates s.PlainNames before g is put into the table of groups.
func (s *pendingView) indexPlainName(g *Group) {
	old, _ := s.PeekGroup(g.ID)
	if old.PlainName == g.PlainName {
		return
	}
	if old.PlainName != "" {
		s.PlainNames = s.PlainNames.without(old.PlainName)
	}
	if g.PlainName != "" {
		s.PlainNames = s.PlainNames.with(g.PlainName, g.ID)
	}
}
