package check

import (
	"fmt"
	"maps"
	"slices"
	"sort"
)

// firstRevision is the revision of an empty keyspace.
const firstRevision = 1

// Write is a put of a key, or a delete if Value is empty. Lease is the id of the key's lease, or 0.
type Write struct {
	Key, Value string
	Lease      int64
	Revision   int64 // the revision that made the write; 0 in a Txn, which is not applied yet
}

// Txn is a transaction that makes its writes only if the key Guard was last written at revision At.
// An At of 0 requires that the key does not exist. An empty Guard with an At of 0 always holds.
type Txn struct {
	Guard  string
	At     int64
	Writes []Write
}

// Revisions is a model of one keyspace, against which the simulation checks the real one. The
// simulation applies each committed command to the model (Txn, LeaseEnded, Compact, Bump). It
// passes the real keyspace's answers to Answered, Read and CheckCompacted, which return an error if
// the model disagrees.
//
// The rules of the model are:
//   - A transaction or the end of a lease makes exactly one revision if it changes any key. Nothing
//     else makes one.
//   - A read returns the keys as of its revision.
//   - Only the recovery from a disaster skips revisions.
//
// The zero value is an empty keyspace.
type Revisions struct {
	history []Write // all writes, by rising revision
	made    int64   // the latest revision minus firstRevision
	// keys has the last write of each key that exists.
	keys map[string]Write
	// compacted is the revision before which the history may be gone.
	compacted int64
}

// Now returns the latest revision.
func (r *Revisions) Now() int64 { return firstRevision + r.made }

// Of returns the revision at which key was last written, or 0 if there is no such key.
func (r *Revisions) Of(key string) int64 { return r.keys[key].Revision }

// writesIn returns the writes of the revisions from first to last, inclusive. The result is empty
// if last is below first.
func (r *Revisions) writesIn(first, last int64) []Write {
	before := func(revision int64) int {
		return sort.Search(len(r.history), func(i int) bool {
			return r.history[i].Revision >= revision
		})
	}
	return r.history[before(first):before(max(first, last+1))]
}

// Txn applies t if its guard holds. It applies nothing if one of the writes names a lease that does
// not exist or has ended.
func (r *Revisions) Txn(t *Txn, leases *Leases) {
	orphan := func(w Write) bool { return w.Lease != 0 && !leases.IsLive(w.Lease) }
	if r.Of(t.Guard) == t.At && !slices.ContainsFunc(t.Writes, orphan) {
		r.commit(t.Writes)
	}
}

// LeaseEnded deletes the keys of a lease.
func (r *Revisions) LeaseEnded(lease int64) {
	var deletes []Write
	for _, key := range slices.Sorted(maps.Keys(r.keys)) {
		if r.keys[key].Lease == lease {
			deletes = append(deletes, Write{Key: key})
		}
	}
	r.commit(deletes)
}

// commit applies the writes as one new revision, unless they only delete keys that do not exist.
func (r *Revisions) commit(writes []Write) {
	if r.keys == nil {
		r.keys = map[string]Write{}
	}
	var made []Write
	for _, w := range writes {
		w.Revision = r.Now() + 1
		if w.Value != "" || r.Of(w.Key) != 0 {
			w.applyTo(r.keys)
			made = append(made, w)
		}
	}
	if len(made) > 0 {
		r.history = append(r.history, made...)
		r.made++
	}
}

func (w Write) applyTo(keys map[string]Write) {
	keys[w.Key] = w
	if w.Value == "" {
		delete(keys, w.Key)
	}
}

// Compact records that the history before revision may be gone.
func (r *Revisions) Compact(revision int64) { r.compacted = max(r.compacted, revision) }

// Bump records that a recovery has raised the revision to the given one, and has discarded the
// history before it. It returns an error if that revision is not above the present one.
func (r *Revisions) Bump(to int64) error {
	if to <= r.Now() {
		return fmt.Errorf("a recovery takes the revision from %d to %d", r.Now(), to)
	}
	r.made, r.compacted = to-firstRevision, to
	return nil
}

// Answered checks the revision that the keyspace has reported in its answer to the command that was
// applied last.
func (r *Revisions) Answered(revision int64) error {
	if revision != r.Now() {
		return fmt.Errorf("a command leaves the keyspace at revision %d, want %d", revision, r.Now())
	}
	return nil
}

// CheckCompacted is called when the keyspace has refused a revision as compacted. It returns an
// error if no compaction has reached that revision.
func (r *Revisions) CheckCompacted(revision int64) error {
	if revision >= r.compacted {
		return fmt.Errorf("revision %d is refused, but the history is compacted to %d only", revision, r.compacted)
	}
	return nil
}

// Read checks the result of reading all keys at a revision. got must have exactly the keys that
// existed then, sorted, each with its last write. minIndex is the oldest revision that the read may
// return without being stale.
func (r *Revisions) Read(minIndex, revision int64, got []Write) error {
	if revision < minIndex || revision > r.Now() {
		return fmt.Errorf("a read at revision %d, want %d to %d", revision, minIndex, r.Now())
	}
	keys := map[string]Write{}
	for _, w := range r.writesIn(firstRevision, revision) {
		w.applyTo(keys)
	}
	matches := func(w Write, key string) bool { return w == keys[key] }
	if !slices.EqualFunc(got, slices.Sorted(maps.Keys(keys)), matches) {
		return fmt.Errorf("a read at revision %d finds %v, want %v", revision, got, keys)
	}
	return nil
}
