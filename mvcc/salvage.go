package mvcc

import (
	"bytes"
	"cmp"
	"errors"
	"io/fs"
	"os"
	"slices"

	"flotilla/mvcc/internal/tree"
)

// maxFragment is the size in bytes at which a fragment, the answer to one fragmentQuery, is cut
// off. A fragment has at least one entry, however large.
const maxFragment = 512 << 10

// salvagedCommit is one commit of a keyspace's file that may be damaged. A file has two headers,
// and so up to two commits. The Salvager reads the commit's tree, and head and sweep come from
// its header.
//
// A damaged commit is repaired with entries from other commits, in local files or at peers. The
// damaged side is the "requester" (stitch.go), and the other side, which this file implements, is
// the "donor". The requester sends a fragmentQuery for each range of keys that it has lost, and the
// donor answers with fragments. The donor's state may be older or newer than the requester's, so it
// must work out which of its entries the requester's state has too.
//
// A file is one sorted map, in which the first byte of a key names a table. A record is one change
// of a client's key, stored under its revision. The index leads from a client's key to its
// versions: tableKeys has the latest one, and tableHistory the earlier ones. In head, applied is
// the Raft index of the state, and Compacted its compact revision. The sweep removes the records
// that a compaction has made obsolete, and sweep.goal is the compact revision that it has reached
// or is working towards.
type salvagedCommit struct {
	*tree.Salvager
	head
	sweep       sweep
	path        string
	newerInFile bool // whether it is the newer commit of its file
}

// salvageSet holds the commits found in several files of one keyspace, the latest state first. It
// is the donor's side of a repair: serve answers the queries of a requester, which is the repairer
// of another commit (stitch.go). It is not safe for concurrent use.
type salvageSet struct {
	all   []*salvagedCommit
	files []*os.File
	err   error // the errors of the files that exist but could not be used
}

// openSalvageSet opens those files at paths that exist and belong to the cluster and group in own.
// mode is a flag of os.OpenFile.
func openSalvageSet(own fileOwner, mode int, paths ...string) *salvageSet {
	set := new(salvageSet)
	for _, path := range paths {
		if err := set.add(own, mode, path); !errors.Is(err, fs.ErrNotExist) {
			set.err = errors.Join(set.err, err)
		}
	}
	slices.SortStableFunc(set.all, func(a, b *salvagedCommit) int {
		return cmp.Compare(b.applied, a.applied)
	})
	return set
}

// add opens the file at path, and adds its commits to the set if they belong to own.
func (set *salvageSet) add(own fileOwner, mode int, path string) error {
	fd, err := os.OpenFile(path, mode, 0)
	if err != nil {
		return err
	}

	set.files = append(set.files, fd)
	commits, err := tree.OpenSalvagers(fd)
	for i, salvager := range commits {
		commit := &salvagedCommit{Salvager: salvager, path: path, newerInFile: i == 0}
		commit.head, commit.sweep, err = readMetadata(salvager.Metadata)
		if err != nil {
			return err
		}
		if err := commit.owner.check(path, own); err != nil {
			return err
		}
		set.all = append(set.all, commit)
	}
	return err
}

// without returns a set of all other commits. It shares the open files of the whole set, and need
// not be closed.
func (set *salvageSet) without(excluded *salvagedCommit) *salvageSet {
	others := slices.DeleteFunc(slices.Clone(set.all), func(commit *salvagedCommit) bool {
		return commit == excluded
	})
	return &salvageSet{all: others}
}

func (set *salvageSet) close() {
	for _, fd := range set.files {
		_ = fd.Close() // whatever was written to it has been synced
	}
}

// fragmentQuery asks for the entries with From <= key < To. Queries and fragments are sent between
// nodes, so the order of their fields must not change.
type fragmentQuery struct {
	From, To []byte
	// Metadata is the header metadata of the requester's commit. The donor returns only entries of
	// that state. From and To must lie in one table.
	Metadata []byte
	// RawBytes, if not 0, asks instead for about that many bytes of entries, unverified and
	// regardless of the state that they belong to. The requester tries them as patches for a
	// damaged leaf of its tree, and the leaf's checksum shows whether a patch is right.
	RawBytes uint32
}

// fragment is one commit's answer to a fragmentQuery. It has the entries from the query's From up
// to Reached. If Resume is above Reached, this commit cannot supply the keys between the two.
type fragment struct {
	Entries         []fragmentEntry
	Reached, Resume []byte
	// Ahead is 0 if Entries has all the entries that the requester's state has up to Reached.
	// Otherwise it is the applied index of the donor's state, which is later than the requester's
	// and may have removed some of the entries.
	Ahead uint64
}

type fragmentEntry struct {
	Key, Value []byte
	// Unfiltered marks a record for which the donor could not tell whether it survives the
	// requester's compaction. The requester must decide that.
	Unfiltered bool
}

// A donor answers a query with a fragment for each commit that has relevant entries. An unreachable
// donor returns none.
type donor func(fragmentQuery) []fragment

// serve answers q from the set's commits, and so implements donor. It stops at the first commit
// that gives a complete fragment.
func (set *salvageSet) serve(q fragmentQuery) (fragments []fragment) {
	requester, _, err := readMetadata(q.Metadata)
	if err != nil || bytes.Compare(q.From, q.To) >= 0 {
		return nil
	}

	for _, commit := range set.all {
		switch {
		case q.RawBytes > 0 && commit.newerInFile:
			// Unverified entries are read from the newer commit of each file only.
			fragments = append(fragments, commit.readUnverified(q))
		case q.RawBytes == 0 && len(q.From) > 0:
			f := commit.read(q.From, q.To, &requester)
			fragments = append(fragments, f)
			// No further commit is needed if this fragment is complete and covers at least
			// some keys.
			if f.Ahead == 0 && bytes.Compare(f.Reached, q.From) > 0 {
				return fragments
			}
		}
	}
	return fragments
}

// readUnverified answers a query with RawBytes. It includes entries of damaged leaves.
func (c *salvagedCommit) readUnverified(q fragmentQuery) (f fragment) {
	left := int(min(q.RawBytes, maxFragment))
	c.ScanUnverified(q.From, q.To, func(key, value []byte) bool {
		f.Entries = append(f.Entries, fragmentEntry{Key: bytes.Clone(key), Value: bytes.Clone(value)})
		left -= len(key) + len(value)
		return left > 0
	})
	return f
}

// read returns a fragment of the entries with from <= key < to. Each of its entries is either part
// of the requester's state, or is marked as Unfiltered.
func (c *salvagedCommit) read(from, to []byte, requester *head) (f fragment) {
	covered := c.coverage(from, to, requester)
	if bytes.Compare(covered.end, from) <= 0 {
		return fragment{Reached: from, Resume: covered.resume}
	}
	if !covered.complete {
		f.Ahead = uint64(c.applied)
	}

	left := maxFragment
	f.Reached, f.Resume = c.Scan(from, covered.end, func(key, value []byte) bool {
		if left <= 0 {
			return false
		}
		left -= len(key) + len(value) + recordOverhead
		// Leave out what the requester's state lacks: a lease that was granted or renewed later,
		// and a record that the requester's compaction has removed. A record for which that is not
		// known is marked as Unfiltered.
		belongs, known := true, true
		switch key[0] {
		case tableLeases:
			belongs = readLease(0, value).Stamp <= requester.Stamp
		case tableRecords:
			belongs, known = c.survives(readRecord(key, value), requester.Compacted)
		}
		if belongs || !known {
			f.Entries = append(f.Entries, fragmentEntry{bytes.Clone(key), bytes.Clone(value), !known})
		}
		return true
	})
	return f
}

// coveredRange is the part of a requested range that a commit can supply.
type coveredRange struct {
	// The commit can supply the keys below end. If end is not above the start of the range, it can
	// supply nothing there, but may be able to from the key resume on.
	end, resume []byte
	complete    bool // whether the commit has all the requester's entries below end
}

// coverage tells which part of the range [from, to) this commit can supply for the requester's
// state.
//
// The entries of most tables change in place. So such a table is of use only if it has not changed
// between the two states, which a counter in the head shows.
func (c *salvagedCommit) coverage(from, to []byte, requester *head) coveredRange {
	var complete bool
	switch from[0] {
	case tableUsers, tableRoles:
		complete = c.Auth.Revision == requester.Auth.Revision
	case tableParts:
		// This table holds the parts of a large revision that is being copied from a source. Staged
		// summarizes the parts that have arrived.
		complete = c.currentLink().Staged == requester.currentLink().Staged
	case tableKeys:
		complete = c.Revision == requester.Revision
	case tableLeases:
		// Each grant and renewal gives its lease a new stamp from a rising counter. So a lease of a
		// later state whose stamp is not above the requester's counter is in the requester's state
		// too. A later state can therefore supply some leases, even if others have ended or
		// changed since.
		complete = c.Stamp == requester.Stamp && c.leases == requester.leases
		if c.applied > requester.applied {
			return coveredRange{end: to, resume: to, complete: complete}
		}
	case tableRecords:
		return c.coverageOfRecords(from, to, requester)
	}

	if !complete {
		return coveredRange{end: from, resume: to}
	}
	return coveredRange{end: to, resume: to, complete: true}
}

// coverageOfRecords is coverage for the table of records. A record never changes, so any commit
// that has it can supply it, up to the lower of the two revisions. But this commit's sweep may have
// removed records that the requester's state still has.
func (c *salvagedCommit) coverageOfRecords(from, to []byte, requester *head) coveredRange {
	end := minKey(to, revisionKey(min(c.Revision, requester.Revision)+1))
	sweptNoFurther := c.sweep.goal <= max(requester.Compacted, 0)
	beginsAboveSweep := bytes.Compare(from, revisionKey(c.sweep.goal+1)) >= 0
	if sweptNoFurther || beginsAboveSweep {
		return coveredRange{end: end, resume: to, complete: true}
	}

	// Records may be missing. The requester notices that, because its rebuilt state is then smaller
	// than its header says. But the records of deletions at its compact revision do not count
	// towards that size, so their loss would go unnoticed. Therefore skip that revision.
	//
	// For example, if the requester is compacted at 100, and this commit has swept up to 150, it
	// offers what it has left below 100 and from 101 on, but nothing of revision 100.
	after := revisionKey(requester.Compacted + 1)
	if requester.Compacted > 0 && bytes.Compare(from, after) < 0 {
		return coveredRange{end: minKey(end, revisionKey(requester.Compacted)), resume: minKey(to, after)}
	}
	return coveredRange{end: end, resume: to}
}

// survives reports whether a compaction at the revision compacted keeps rec. The rule is that of
// draft.survives, which works on an intact state. known is false if this commit is too old to tell,
// or if its index is damaged at that key.
func (c *salvagedCommit) survives(rec record, compacted int64) (survives, known bool) {
	switch {
	case rec.revision > compacted || c.sweep.reached(compacted):
		// The record is newer than the compaction, or this commit's own sweep has kept it.
		return true, true
	case rec.deleted && rec.revision < compacted:
		return false, true
	case c.Revision < compacted:
		return false, false
	}
	key := rec.decode().Key
	// The record survives if it is the version that the key had at the compact revision. For
	// example, if the key was written at revisions 3, 5 and 9, a compaction at 7 removes the record
	// of 3, and keeps that of 5.
	//
	// Look up the key's latest version first (9). If that version was written after the compact
	// revision, take the newest earlier version at or below that revision instead (5). The earlier
	// versions are sorted newest first.
	v, known := c.firstVersion(latestKey(nil, key), append(latestKey(nil, key), 0))
	if known && v.revision > compacted {
		v, known = c.firstVersion(historyKey(nil, key, endOf(compacted)), historyKey(nil, key, position{}))
	}
	return v.position == rec.position, known
}

// firstVersion returns the first version that the index has in [from, to), or the zero version if
// there is none. known is false if damage hides the answer.
func (c *salvagedCommit) firstVersion(from, to []byte) (v version, known bool) {
	reached, resume := c.Scan(from, to, func(_, value []byte) bool {
		v = readVersion(value)
		return false
	})
	// reached and resume differ only if Scan has stopped at a damaged range.
	return v, bytes.Equal(reached, resume)
}

// revisionKey returns the key of the first record of a revision.
func revisionKey(revision int64) []byte { return recordKey(nil, position{revision, 0}) }

func minKey(a, b []byte) []byte {
	if bytes.Compare(a, b) < 0 {
		return a
	}
	return b
}
