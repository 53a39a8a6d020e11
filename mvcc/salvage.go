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

// maxFragment is the size at which a fragment ends. A fragment has at least one entry,
// however large.
const maxFragment = 512 << 10

// salvagedCommit is one commit of a keyspace's file that may be damaged.
type salvagedCommit struct {
	*tree.Salvager
	head
	sweep  sweep
	path   string
	newest bool // of the commits in its file
}

// salvageSet has the commits in some files of one keyspace, the latest state first. They serve one
// goroutine.
type salvageSet struct {
	all   []*salvagedCommit
	files []*os.File
	err   error // why files that exist are left out
}

// openSalvageSet opens those of paths that belong to own, with a flag of os.OpenFile.
func openSalvageSet(own fileOwner, mode int, paths ...string) *salvageSet {
	h := new(salvageSet)
	for _, path := range paths {
		if err := h.add(own, mode, path); !errors.Is(err, fs.ErrNotExist) {
			h.err = errors.Join(h.err, err)
		}
	}
	slices.SortStableFunc(h.all, func(a, b *salvagedCommit) int {
		return cmp.Compare(b.applied, a.applied)
	})
	return h
}

func (h *salvageSet) add(own fileOwner, mode int, path string) error {
	fd, err := os.OpenFile(path, mode, 0)
	if err != nil {
		return err
	}

	h.files = append(h.files, fd)
	commits, err := tree.OpenSalvagers(fd)
	for i, c := range commits {
		r := &salvagedCommit{Salvager: c, path: path, newest: i == 0}
		r.head, r.sweep, err = readMetadata(c.Metadata)
		if err != nil {
			return err
		}
		if err := r.owner.check(path, own); err != nil {
			return err
		}
		h.all = append(h.all, r)
	}
	return err
}

func (h *salvageSet) close() {
	for _, fd := range h.files {
		_ = fd.Close() // patches are synced
	}
}

// fragmentQuery asks for the entries with From <= key < To. It and fragment travel between nodes,
// so their fields keep their order.
type fragmentQuery struct {
	From, To []byte
	// Metadata is that of the requester's commit. The entries are to be those of its state, and of
	// one table.
	Metadata []byte
	// RawBytes, if not 0, asks instead for about so many bytes of unverified entries, whatever
	// their state.
	RawBytes uint32
}

// fragment answers a query up to Reached. If Resume is above that, damage hides the keys between
// the two.
type fragment struct {
	Entries         []fragmentEntry
	Reached, Resume []byte
	// Ahead is 0 if Entries lacks nothing. Otherwise it is the index of a later state, which may
	// have removed some.
	Ahead uint64
}

type fragmentEntry struct {
	Key, Value []byte
	// Unfiltered marks a record that the requester's compaction may have made obsolete.
	Unfiltered bool
}

// A donor answers a query with a fragment for each commit that has relevant entries. An unreachable
// donor returns none.
type donor func(fragmentQuery) []fragment

func (h *salvageSet) serve(q fragmentQuery) (fragments []fragment) {
	requester, _, err := readMetadata(q.Metadata)
	if err != nil || bytes.Compare(q.From, q.To) >= 0 {
		return nil
	}

	for _, r := range h.all {
		switch {
		case q.RawBytes > 0 && r.newest:
			fragments = append(fragments, r.readUnverified(q))
		case q.RawBytes == 0 && len(q.From) > 0:
			p := r.read(q.From, q.To, &requester)
			fragments = append(fragments, p)
			if p.Ahead == 0 && bytes.Compare(p.Reached, q.From) > 0 {
				return fragments
			}
		}
	}
	return fragments
}

func (r *salvagedCommit) readUnverified(q fragmentQuery) (p fragment) {
	left := int(min(q.RawBytes, maxFragment))
	r.ScanUnverified(q.From, q.To, func(key, value []byte) bool {
		p.Entries = append(p.Entries, fragmentEntry{Key: bytes.Clone(key), Value: bytes.Clone(value)})
		left -= len(key) + len(value)
		return left > 0
	})
	return p
}

// read returns entries that the state of requester has, and never any other but those marked as
// unfiltered.
func (r *salvagedCommit) read(from, to []byte, requester *head) (p fragment) {
	end, resume, complete := r.coverage(from, to, requester)
	if bytes.Compare(end, from) <= 0 {
		return fragment{Reached: from, Resume: resume}
	}
	if !complete {
		p.Ahead = uint64(r.applied)
	}

	left := maxFragment
	p.Reached, p.Resume = r.Scan(from, end, func(key, value []byte) bool {
		if left <= 0 {
			return false
		}
		left -= len(key) + len(value) + recordOverhead
		belongs, known := true, true
		switch key[0] {
		case tableLeases:
			belongs = readLease(0, value).Stamp <= requester.Stamp
		case tableRecords:
			belongs, known = r.survives(readRecord(key, value), requester.Compacted)
		}
		if belongs || !known {
			p.Entries = append(p.Entries, fragmentEntry{bytes.Clone(key), bytes.Clone(value), !known})
		}
		return true
	})
	return p
}

// coverage returns up to which key r can supply entries of the requester's state, and whether it
// then has all of them. If it cannot supply from, it may be able to again from resume on.
func (r *salvagedCommit) coverage(from, to []byte, requester *head) (end, resume []byte, complete bool) {
	switch from[0] {
	case tableUsers, tableRoles:
		complete = r.Auth.Revision == requester.Auth.Revision
	case tableParts:
		complete = r.currentLink().Staged == requester.currentLink().Staged
	case tableKeys:
		complete = r.Revision == requester.Revision
	case tableLeases:
		// Each grant and renewal takes a new stamp. So a lease that a later state has with an old
		// stamp was there all the time.
		complete = r.Stamp == requester.Stamp && r.leases == requester.leases
		if r.applied > requester.applied {
			return to, to, complete
		}
	case tableRecords:
		// A record never changes. But a sweep may have removed it.
		end = minKey(to, revisionKey(min(r.Revision, requester.Revision)+1))
		if r.sweep.goal <= max(requester.Compacted, 0) || bytes.Compare(from, revisionKey(r.sweep.goal+1)) >= 0 {
			return end, to, true
		}
		// Deletions at the compact revision add nothing to the size, so nobody would notice that
		// they are missing.
		after := revisionKey(requester.Compacted + 1)
		if requester.Compacted > 0 && bytes.Compare(from, after) < 0 {
			return minKey(end, revisionKey(requester.Compacted)), minKey(to, after), false
		}
		return end, to, false
	}

	if complete {
		return to, to, true
	}
	return from, to, false
}

// survives is draft.survives, if r can decide that.
func (r *salvagedCommit) survives(c record, compacted int64) (survives, known bool) {
	switch {
	case c.revision > compacted || r.sweep.reached(compacted):
		return true, true
	case c.deleted && c.revision < compacted:
		return false, true
	case r.Revision < compacted:
		return false, false
	}
	key := c.decode().Key
	v, known := r.firstVersion(latestKey(nil, key), append(latestKey(nil, key), 0))
	if known && v.revision > compacted {
		v, known = r.firstVersion(historyKey(nil, key, endOf(compacted)), historyKey(nil, key, position{}))
	}
	return v.position == c.position, known
}

func (r *salvagedCommit) firstVersion(from, to []byte) (v version, known bool) {
	reached, resume := r.Scan(from, to, func(_, value []byte) bool {
		v = readVersion(value)
		return false
	})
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
