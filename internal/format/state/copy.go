package state

import (
	"crypto/sha256"
	"io"
	"maps"
	"math"
	"slices"

	"flotilla/internal/format/mvccwire"
)

// alarmNoSpace is the type of etcd's alarm NOSPACE.
const alarmNoSpace = 1

// Bump raises the revision by n, which must be positive, and marks all earlier revisions as
// compacted. Keys keep their revisions. The records that the compaction makes obsolete stay in the
// stream, and the replica that restores the stream garbage-collects them.
func (h *Head) Bump(n int64) error {
	if n < 1 || n > maxRevision-h.Revision {
		return invalid("revision %d cannot rise by %d", h.Revision, n)
	}
	h.Revision += n
	h.Compacted = h.Revision
	// Clear the NOSPACE alarm that the keyspace has raised itself, which is the one without a
	// member id. The compaction may have made space. If it has not, the next put raises the
	// alarm again.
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
// Copy also inserts the leases in added. They must be sorted by id, and must not be in the stream
// already. Each gets the next stamp. A stamp is a sequence number of the keyspace's grants and
// renewals of leases, and Head.Stamp is the highest stamp so far.
func Copy(to io.Writer, from io.Reader, edit func(*Head) error, added ...Lease) error {
	r, err := NewReader(from)
	if err != nil {
		return err
	}

	h := r.Head()
	if err := edit(&h); err != nil {
		return err
	}

	c := copier{added: added, stamp: h.Stamp, revision: h.Revision}
	h.Stamp += uint64(len(added))
	c.w = NewWriter(to, h)

	// A keyspace that replicates another cluster receives a very large change in parts, and its
	// stream may hold the parts of a change that is not complete yet. Head.Link, the state of that
	// replication, counts these parts. So copy them only if edit has left Link unchanged.
	if h.Link == r.Head().Link {
		r.OnPart(c.part)
	}

	err = r.Visit(Visitor{User: c.w.User, Role: c.w.Role, Lease: c.lease, Record: c.record})
	if err != nil {
		return err
	}
	c.addRemaining()
	return c.w.Close()
}

// copier writes the items of a stream for Copy, and inserts the added leases at their places. All
// leases must be in the order of their ids, and must precede the records and the parts.
type copier struct {
	w        *Writer
	added    []Lease // the added leases that are not written yet
	stamp    uint64  // the last stamp given to a lease
	revision int64   // later records are left out
}

func (c *copier) lease(l Lease) error {
	c.addThrough(l.ID)
	return c.w.Lease(l)
}

func (c *copier) record(rec Record) error {
	c.addRemaining()
	if rec.Revision > c.revision {
		return nil
	}
	return c.w.Record(rec)
}

func (c *copier) part(index int64, body []byte) error {
	c.addRemaining()
	return c.w.Part(index, body)
}

// addThrough writes the added leases whose id is at most id.
func (c *copier) addThrough(id int64) {
	for len(c.added) > 0 && c.added[0].ID <= id {
		next := c.added[0]
		c.added = c.added[1:]
		c.stamp++
		// The Writer keeps its error, and the next call returns it.
		_ = c.w.Lease(Lease{ID: next.ID, TTL: next.TTL, Stamp: c.stamp})
	}
}

func (c *copier) addRemaining() { c.addThrough(math.MaxInt64) }

// LostLeases reads a stream, and returns the leases that had keys at the given revision, but have
// ended since, so that the stream lacks them. They are sorted by id, and all get the TTL ttl. A
// Copy that goes back to that revision must add them, or their keys would never expire.
func LostLeases(from io.Reader, revision, ttl int64) (lost []Lease, _ error) {
	r, err := NewReader(from)
	if err != nil {
		return nil, err
	}

	// There may be millions of leases, and keys may be long. To save memory, ids is a sorted list
	// instead of a map, and orphans identifies a key by its hash.
	var ids []int64
	orphans := map[[sha256.Size]byte]int64{} // keys whose lease is gone, with that lease's id
	err = r.Each(func(l Lease) error {
		ids = append(ids, l.ID)
		return nil
	}, func(rec Record) error {
		kv, err := mvccwire.ReadKeyValue(rec.KV)
		// Records come in order of revision, so the last record of a key up to revision determines
		// whether the key is an orphan.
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
