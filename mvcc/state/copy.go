package state

import (
	"crypto/sha256"
	"io"
	"maps"
	"math"
	"slices"

	"flotilla/mvcc/mvccwire"
)

// alarmNoSpace is the type of etcd's alarm NOSPACE.
const alarmNoSpace = 1

// Bump copies a stream, with its revision raised by n > 0 and compacted at the new revision.
func Bump(to io.Writer, from io.Reader, n int64) error {
	return Copy(to, from, func(h *Head) error { return h.Bump(n) })
}

// Bump raises the revision by n > 0, and compacts at the new revision. Keys keep their revisions.
// The records that the compaction makes obsolete stay in the stream, and the replica that restores
// it garbage-collects them.
func (h *Head) Bump(n int64) error {
	if n < 1 || n > maxRevision-h.Revision {
		return invalid("revision %d cannot rise by %d", h.Revision, n)
	}
	h.Revision += n
	h.Compacted = h.Revision
	// Clear the NOSPACE alarm that the keyspace has raised itself, since the compaction may have
	// made space. If it has not, the next put raises the alarm again.
	h.Alarms = slices.DeleteFunc(slices.Clone(h.Alarms), func(a Alarm) bool {
		return a == Alarm{Type: alarmNoSpace}
	})
	return nil
}

// Copy copies a stream, and lets edit change its head.
//
// A stream is the serialized state of a keyspace. It begins with a head, which has the revisions
// and settings. The leases follow by rising id, and after them the records, each of which is one
// change of one key. If edit lowers the revision, the records after that revision are left out.
//
// Copy also inserts the leases in added, which must rise by id and be new to the stream. Each gets
// the next stamp. A stamp is a sequence number of the keyspace's grants and renewals, and
// Head.Stamp is the last one given.
func Copy(to io.Writer, from io.Reader, edit func(*Head) error, added ...Lease) error {
	r, err := NewReader(from)
	if err != nil {
		return err
	}

	h := r.Head()
	if err := edit(&h); err != nil {
		return err
	}

	stamp := h.Stamp
	h.Stamp += uint64(len(added))
	w := NewWriter(to, h)

	// addThrough writes the added leases up to an id, so that all leases stay in order.
	addThrough := func(id int64) {
		for ; len(added) > 0 && added[0].ID <= id; added = added[1:] {
			stamp++
			// The Writer keeps its error, and the next call returns it.
			_ = w.Lease(Lease{ID: added[0].ID, TTL: added[0].TTL, Stamp: stamp})
		}
	}
	lease := func(l Lease) error {
		addThrough(l.ID)
		return w.Lease(l)
	}
	// All leases come before the records, so a record first writes the remaining added ones.
	record := func(rec Record) error {
		addThrough(math.MaxInt64)
		if rec.Revision > h.Revision {
			return nil
		}
		return w.Record(rec)
	}

	// A keyspace that follows a source may hold parts of a large change that is not complete yet.
	// Head.Link, the state of that following, counts these parts. So copy them only if edit has
	// left Link unchanged.
	if h.Link == r.Head().Link {
		r.OnPart(func(index int64, body []byte) error {
			addThrough(math.MaxInt64)
			return w.Part(index, body)
		})
	}

	if err := r.Visit(Visitor{User: w.User, Role: w.Role, Lease: lease, Record: record}); err != nil {
		return err
	}
	addThrough(math.MaxInt64)
	return w.Close()
}

// LostLeases returns the leases that had keys at the given revision, but have ended since, so that
// the stream lacks them. They are sorted by id, and all get the TTL ttl. A Copy that goes back to
// that revision must add them, or their keys would never expire.
func LostLeases(from io.Reader, revision, ttl int64) (lost []Lease, _ error) {
	r, err := NewReader(from)
	if err != nil {
		return nil, err
	}

	// Save memory, because there may be millions of leases, and keys may be long. The ids of the
	// stream's leases are in a sorted list rather than a map, and a key is known by its hash.
	var ids []int64
	orphans := map[[sha256.Size]byte]int64{} // keys whose lease is gone, with that lease's id
	err = r.Each(func(l Lease) error {
		ids = append(ids, l.ID)
		return nil
	}, func(rec Record) error {
		kv, err := mvccwire.ReadKeyValue(rec.KV)
		// Records come in order, so the last one of a key up to revision decides.
		switch _, leaseExists := slices.BinarySearch(ids, kv.Lease); {
		case err != nil || rec.Revision > revision:
			// Ignore a later record. An error is returned below.
		case rec.Deleted || kv.Lease == 0 || leaseExists:
			delete(orphans, sha256.Sum256(kv.Key))
		default:
			orphans[sha256.Sum256(kv.Key)] = kv.Lease
		}
		return err
	})
	if err != nil {
		return nil, err
	}

	for _, id := range slices.Compact(slices.Sorted(maps.Values(orphans))) {
		lost = append(lost, Lease{ID: id, TTL: ttl})
	}
	return lost, nil
}
