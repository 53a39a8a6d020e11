package mvcc

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"slices"

	"flotilla/internal/format/state"
	"flotilla/mvcc/internal/tree"
)

const (
	// maxGaps bounds how many ranges of keys that no file has are recorded. With more, the repair
	// gives up.
	maxGaps = 1 << 16
	// When a donor is asked for the entries of a damaged leaf, it may send extraRawBytes more than
	// the leaf's size, since it may have keys that the leaf lacks.
	extraRawBytes = 32 << 10

	// These are the lengths of keys in the file. A key has one byte for its table, and then numbers
	// of 8 bytes: two for a record, and one for a lease or a part.
	recordKeyBytes, leaseKeyBytes, partKeyBytes = 17, 9, 9
)

// errIncomplete says that the files that are available do not add up to a state.
var errIncomplete = errors.New("a part of the state is damaged in every file that was read")

// repairer recovers the state of a keyspace from a damaged file. A file has one or two commits,
// each with a whole state, and the base is the commit that is to be recovered. The repairer gets
// help from donors, which serve the entries of other files of the same keyspace (salvage.go). It
// has two ways to recover the state:
//   - patch restores the original bytes of single tree nodes.
//   - writeState rebuilds the state, taking each range of keys from whichever file has it. One
//     file's entries for such a range are a fragment. A range that no file has is a gap.
//
// A file is one sorted map, in which the first byte of a key names a table. A record is one change
// of a client's key, stored under its revision, and its "pair" is the encoded key and value. The
// index leads from a client's key to its records. A keyspace that follows a source receives a large
// message in parts, which are "staged" in a table until the last one has arrived.
//
// The other files may be at other Raft indexes, and may have removed (swept) more or less of the
// compacted history. The invariants are:
//
//   - A patched node has the checksum that its parent holds.
//   - A rebuilt entry comes from a leaf with the right checksum, and is part of the base's state
//     (salvagedCommit.read).
//   - So a rebuilt state can lack entries, but has no wrong ones. It lacks none if it has the size
//     and the number of leases that the base's header gives.
type repairer struct {
	base   *salvagedCommit
	donors []donor
	// wait limits the speed of the repair. It is called with the number of bytes that were read,
	// and may sleep. If it returns an error, the repair stops.
	wait func(bytes int) error

	gaps []span // the ranges of the map that no file had, in the order in which they were met
	// These count the data that the last writeState has found.
	leases, parts, authBytes, recordBytes int64
}

// patch repairs the damaged tree nodes of the base: in its file, or only in memory if sync is nil.
// See tree.Salvager.Patch.
func (r *repairer) patch(sync func(*os.File) error) (repaired, left int, err error) {
	return r.base.Patch(tree.Donors{Fetch: r.fetchUnverified, Payload: pairLength, Wait: r.wait}, sync)
}

// pairLength returns the length of a record's pair, or 0 for an entry that is no record. Only the
// pair is equal in all files. The record's value begins with numbers that depend on when the file
// was last restored.
func pairLength(e tree.Entry) int {
	if len(e.Key) != recordKeyBytes || e.Key[0] != tableRecords {
		return 0
	}
	return len(readRecord(e.Key, e.Value).pair)
}

// fetchUnverified implements tree.Donors.Fetch. It yields each donor's entries with from <= key <
// to, as material for a damaged leaf of the given size. They need not be verified, because the
// rebuilt leaf must match its checksum. It asks for nothing beyond the base's last record or staged
// part, because a donor with a later state has entries there that the base never had.
func (r *repairer) fetchUnverified(from, to []byte, size int) iter.Seq[[]tree.Entry] {
	q := fragmentQuery{
		From:     from,
		To:       minKey(to, revisionKey(r.base.Revision+1)),
		Metadata: r.base.Metadata,
		RawBytes: uint32(size + extraRawBytes),
	}
	if parts := r.base.currentLink().Staged.Parts; parts > 0 {
		q.To = minKey(to, partKey(nil, parts))
	}

	return func(yield func([]tree.Entry) bool) {
		for _, ask := range r.donors {
			for _, f := range ask(q) {
				entries := make([]tree.Entry, len(f.Entries))
				for i, e := range f.Entries {
					entries[i] = tree.Entry{Key: e.Key, Value: e.Value}
				}
				if !yield(entries) {
					return
				}
			}
		}
	}
}

// eachInTable calls yield for the entries of a table in the order of their keys, from whichever
// file has them. It records the gaps in r.gaps.
func (r *repairer) eachInTable(table byte, yield func(key, value []byte) error) error {
	from, to := []byte{table}, []byte{table + 1}
	if table == tableRecords {
		to = revisionKey(r.base.Revision + 1)
	}

	for bytes.Compare(from, to) < 0 {
		f, size := r.bestFragment(from, to), 0
		for _, e := range f.Entries {
			if err := yield(e.Key, e.Value); err != nil {
				return err
			}
			size += len(e.Key) + len(e.Value)
		}
		if err := r.wait(size); err != nil {
			return err
		}
		if len(r.gaps) > maxGaps {
			return errIncomplete
		}
		from = f.Reached
	}
	return nil
}

// bestFragment returns the best fragment of the range from <= key < to that begins at the start of
// that range. A fragment has its file's entries with from <= key < Reached. If its Resume is above
// its Reached, the file is damaged between the two, and can serve keys again from Resume on.
//
// A donor whose state is later than the base's may have removed some of the base's entries. Its
// fragment is then only partial, and has the field Ahead set to the Raft index of that state.
// bestFragment takes the first fragment that is not partial, asking the base before the donors. If
// there are only partial ones, it takes the one from the earliest state. If there is none at all,
// it records a gap and returns an empty fragment that spans the gap. So the result always covers
// some of the range, and the caller advances.
func (r *repairer) bestFragment(from, to []byte) fragment {
	q := fragmentQuery{From: from, To: to, Metadata: r.base.Metadata}
	own := func(q fragmentQuery) []fragment {
		return []fragment{r.base.read(q.From, q.To, &r.base.head)}
	}
	var partial *fragment
	for _, ask := range append([]donor{own}, r.donors...) {
		for _, f := range ask(q) {
			f = r.filter(f, q)
			switch {
			case bytes.Compare(f.Reached, from) <= 0:
				// This file has nothing at the start of the range. End the result where the file
				// can resume, so that the next call asks it again from there.
				if bytes.Compare(f.Resume, from) > 0 {
					to = minKey(to, f.Resume)
				}
			case f.Ahead == 0:
				// The fragment is not partial.
				return f
			case partial == nil || f.Ahead < partial.Ahead:
				partial = &f
			}
		}
	}

	// Use the partial fragment only up to the key at which a better file can resume.
	if partial != nil {
		return r.filter(*partial, fragmentQuery{From: from, To: to})
	}
	// No file has the range. Extend the last gap if it ends here, or else begin another.
	if last := len(r.gaps) - 1; last >= 0 && bytes.Equal(r.gaps[last].end, from) {
		r.gaps[last].end = to
	} else {
		r.gaps = append(r.gaps, span{from, to})
	}
	return fragment{Reached: to}
}

// filter cuts f down to the range of q. A malformed fragment becomes empty.
//
// A donor marks a record as Unfiltered if it cannot tell whether the base's compaction has made the
// record obsolete. filter looks such a record up in the base's index, and drops it if it is
// obsolete. If the base cannot tell either, the fragment ends before that record.
func (r *repairer) filter(f fragment, q fragmentQuery) fragment {
	all := f.Entries
	f.Entries, f.Reached = nil, minKey(f.Reached, q.To)
	for _, e := range all {
		if bytes.Compare(e.Key, f.Reached) >= 0 {
			break
		}
		table := q.From[0]
		if bytes.Compare(e.Key, q.From) < 0 || !hasValidLength(table, e.Key) {
			return fragment{}
		}
		if e.Unfiltered && table == tableRecords {
			survives, known := r.survivesInBase(readRecord(e.Key, e.Value))
			if !known {
				f.Reached, f.Resume = e.Key, append(slices.Clip(e.Key), 0)
				break
			}
			if !survives {
				continue
			}
		}
		f.Entries = append(f.Entries, fragmentEntry{Key: e.Key, Value: e.Value})
	}
	return f
}

// survivesInBase reports whether the base's compaction keeps a record from another file. known is
// false if the base cannot tell.
func (r *repairer) survivesInBase(rec record) (survives, known bool) {
	// Make a copy of the base claim that its sweep is still running. Otherwise survives would skip
	// the lookup, and assume that all obsolete records are gone. That is true only of the base's
	// own records.
	unswept := *r.base
	unswept.sweep.running = true
	return unswept.survives(rec, unswept.Compacted)
}

// hasValidLength checks the length of a key, for the tables whose keys have a fixed one.
func hasValidLength(table byte, key []byte) bool {
	switch table {
	case tableRecords:
		return len(key) == recordKeyBytes
	case tableLeases:
		return len(key) == leaseKeyBytes
	case tableParts:
		return len(key) == partKeyBytes
	}
	return true
}

// writeComplete writes the base's state as a stream of package state. If any of it is missing, it
// returns errIncomplete and leaves the stream without its end, so that no reader accepts it.
func (r *repairer) writeComplete(to io.Writer) error {
	w := state.NewWriter(to, r.base.Head)
	if err := r.writeState(w, nil); err != nil {
		return err
	}
	if !r.isComplete() {
		return errors.Join(
			fmt.Errorf("%w: %d bytes of %d are missing", errIncomplete, r.missingBytes(), r.base.size()),
			r.base.ReadErr,
		)
	}
	return w.Close()
}

// writeState writes as much of the base's state as the files have, and does not close w. lost lists
// keys whose latest record is in no file, sorted by the position of that record. For each,
// writeState writes a placeholder record at that position.
func (r *repairer) writeState(w *state.Writer, lost []lostKey) error {
	r.gaps = nil
	r.leases = 0
	r.parts = 0
	r.authBytes = 0
	r.recordBytes = 0

	out := stateOutput{repairer: r, to: w, lost: lost}
	for _, table := range []byte{tableUsers, tableRoles, tableLeases, tableRecords} {
		if err := r.eachInTable(table, out.writeEntry); err != nil {
			return err
		}
	}
	afterAllRecords := []byte{tableRecords + 1}
	if err := out.writePlaceholdersBelow(afterAllRecords); err != nil {
		return err
	}

	if r.base.currentLink().Staged.Parts == 0 {
		return nil
	}
	return r.eachInTable(tableParts, func(key, value []byte) error {
		r.parts++
		return w.Part(readOrdered(key[1:]), value)
	})
}

// stateOutput writes the entries that one writeState finds, and counts them in the repairer.
type stateOutput struct {
	*repairer
	to   *state.Writer
	lost []lostKey // the keys whose placeholders are not written yet
}

// writeEntry writes a user, a role, a lease or a record.
func (o *stateOutput) writeEntry(key, value []byte) error {
	switch key[0] {
	case tableUsers:
		u, err := state.ReadUser(value)
		o.authBytes += u.Size()
		return cmp.Or(err, o.to.User(u))
	case tableRoles:
		role, err := state.ReadRole(value)
		o.authBytes += role.Size()
		return cmp.Or(err, o.to.Role(role))
	case tableLeases:
		o.leases++
		return o.to.Lease(readLease(readOrdered(key[1:]), value))
	}

	rec := readRecord(key, value)
	// Count the record in the same way as the state's size does. That size leaves out deletions at
	// or before the compact revision.
	if !rec.deleted || rec.revision > o.base.Compacted {
		o.recordBytes += int64(len(rec.pair)) + recordOverhead
	}
	return cmp.Or(o.writePlaceholdersBelow(key), o.to.Record(state.Record{
		Revision: rec.revision,
		Sub:      rec.sub,
		Deleted:  rec.deleted,
		KV:       rec.pair,
	}))
}

// writePlaceholdersBelow writes the placeholders that belong before key.
func (o *stateOutput) writePlaceholdersBelow(key []byte) error {
	for len(o.lost) > 0 && bytes.Compare(recordKey(nil, o.lost[0].position), key) < 0 {
		next := o.lost[0]
		o.lost = o.lost[1:]
		if err := o.to.Record(next.placeholder()); err != nil {
			return err
		}
	}
	return nil
}

// missingBytes returns how many bytes of the state's size the last writeState has not found.
func (r *repairer) missingBytes() int64 {
	return r.base.size() - r.recordBytes - r.leases*leaseOverhead - r.authBytes
}

// isComplete reports whether writeState has found the whole state. A gap does not mean a loss,
// because it may have hidden only obsolete records, or none. So the size decides. The exception is
// a gap at the compact revision. The deletions at that revision are part of the state but do not
// count in its size, so their loss would go unnoticed.
func (r *repairer) isComplete() bool {
	foundAll := r.missingBytes() == 0 &&
		r.leases == r.base.leases &&
		r.parts == r.base.currentLink().Staged.Parts
	return foundAll && !r.hasGapAtCompactRevision()
}

func (r *repairer) hasGapAtCompactRevision() bool {
	if r.base.Compacted <= 0 {
		return false
	}
	first := revisionKey(r.base.Compacted)
	end := revisionKey(r.base.Compacted + 1)
	return slices.ContainsFunc(r.gaps, func(gap span) bool {
		return bytes.Compare(gap.key, end) < 0 && bytes.Compare(gap.end, first) > 0
	})
}
