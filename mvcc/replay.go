package mvcc

import (
	"fmt"

	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
)

// This file applies the changes that a keyspace copies from a source. Such a keyspace is called the
// copy. Its leader watches the source, and proposes the source's events in commands of OpReplay.
// Each replica stores them under the revisions that they have at the source, so the two histories
// are equal. An event that cannot follow from the copy's state, such as the deletion of a missing
// key, proves that they differ. The link is then marked as diverged.
//
// The methods work on a draft, the working copy of the state, in which d.Revision is the last
// complete revision. If a read of the file fails, they find nothing, and d.data.Err says why.
// d.change stores one change of a key, d.restampLease stores a lease, and d.leases counts
// the leases.

// divergence is the error that says which event of the source does not fit the copy. Its text
// becomes part of the replicated state.
type divergence string

func (d divergence) Error() string { return string(d) }

// diverges returns a divergence that says what is wrong with key. It quotes the key in ASCII,
// because the text must be equal on all replicas, and the output of %q depends on the Unicode
// tables of the Go version.
func (d *draft) diverges(key []byte, what string) error {
	const shown = 60
	name := fmt.Sprintf("%+q", key[:min(len(key), shown)])
	if len(key) > shown {
		name += "..."
	}
	return divergence(fmt.Sprintf("at revision %d the key %s %s", d.Revision+1, name, what))
}

// recordDivergence marks the link as diverged, which ends the replay permanently. The caller must
// first have undone the changes of the command in which the divergence was found.
func (d *draft) recordDivergence(reason divergence, command []byte) error {
	// Read the command's time. The first byte of a command is its operation, and Decode stores each
	// later field at the index of its number.
	var n [linkwire.ItemTime + 1]int64
	_ = mvccwire.Decode(command[1:], n[:], nil) // linkCommand has checked the encoding
	c := linkwire.Change{
		Step:   linkwire.Diverge,
		Cause:  linkwire.CauseReplay,
		Reason: string(reason),
		Time:   n[linkwire.ItemTime],
	}
	_ = d.changeLink(c) // this step is allowed in every state in which a link replays
	return mvccwire.ErrDiverged
}

// replay applies one command of OpReplay. The message is a list of items: leases to grant or drop,
// compactions, and chunks of revisions or users. The error is either a divergence or a
// mvccwire.Refusal, which only refuses this command.
func (d *draft) replay(message []byte) (err error) {
	if !d.currentLink().Replays() {
		return mvccwire.ErrLinkChanged
	} else if d.alarmed(alarmCorrupt) {
		return mvccwire.ErrCorrupt
	}

	for f := (mvccwire.Fields{Rest: message}); err == nil && d.data.Err == nil && f.Next(); {
		switch f.Number {
		case linkwire.ItemTerm, linkwire.ItemTime:
			// These describe the command itself, and change nothing.
		case linkwire.ItemGrant:
			var l linkwire.Lease
			l, err = linkwire.ReadLease(f.Bytes)
			if err == nil {
				err = d.replayGrant(l.ID, l.TTL)
			}
		case linkwire.ItemDrop:
			d.replayDrop(f.Int)
		case linkwire.ItemCompact:
			if f.Int > d.Compacted {
				err = d.compact(f.Int)
			}
		case linkwire.ItemWhole, linkwire.ItemPart:
			err = d.replayChunk(f)
		default:
			err = mvccwire.ErrMalformed
		}
		// If the draft's changes take too much memory, move them to the file, without a commit.
		d.spillIfFull()
	}
	return err
}

// fieldSource iterates over the fields of a message. It calls use with each, and stops at the first
// error. A field's bytes are valid only during that call.
type fieldSource func(use func(mvccwire.Fields) error) error

func fieldsOf(message []byte) fieldSource {
	return func(use func(mvccwire.Fields) error) error {
		f := mvccwire.Fields{Rest: message}
		for f.Next() {
			if err := use(f); err != nil {
				return err
			}
		}
		return f.Err
	}
}

// replayChunk stores one revision of the source, or, if the chunk's revision is 0, its users and
// roles. If these are too large for one command, they come in several chunks, called parts
// (replayparts.go). A revision that the keyspace has already is ignored.
func (d *draft) replayChunk(item mvccwire.Fields) error {
	chunk, err := linkwire.ReadChunk(item.Bytes)
	apply := d.replayRevision
	switch {
	case err != nil || chunk.Revision < 0:
		return mvccwire.ErrMalformed
	case chunk.Revision == 0:
		// The chunk has the users and roles.
		apply = d.replaceUsers
	case chunk.Revision <= d.Revision:
		// The keyspace has this revision already.
		return nil
	case chunk.Revision > d.Revision+1:
		// A revision before this one is missing.
		return mvccwire.ErrOutOfOrder
	}
	if item.Number == linkwire.ItemWhole {
		return apply(fieldsOf(chunk.Body))
	}

	// Store the part in the replicated state. After the last part, apply all of them as one
	// message, whose fields stagedFields iterates over.
	if err := d.addPart(chunk); err != nil || !chunk.Last {
		return err
	}
	if err := apply(d.stagedFields); err != nil {
		return err
	}
	d.dropParts()
	return nil
}

// replayRevision stores events as the next revision. It keeps the order and the bytes that they
// have in etcd, so that HashKV gives the same hash at the copy as at the source.
func (d *draft) replayRevision(events fieldSource) error {
	if err := events(d.replayEvent); err != nil {
		return err
	} else if d.changes == 0 {
		return mvccwire.ErrMalformed
	}
	// Finish the revision here, because one command may carry several revisions. d.changes counts
	// the changes of the present one.
	d.Revision, d.changes = d.Revision+1, 0
	return nil
}

// replayEvent stores one event of the source. The field holds the key of a deletion, or the encoded
// KeyValue of a put.
func (d *draft) replayEvent(f mvccwire.Fields) error {
	if len(f.Bytes) == 0 || len(f.Bytes) > state.MaxRecord || d.data.Err != nil {
		return mvccwire.ErrMalformed
	}
	if f.Number == linkwire.EventDelete {
		old := d.latest(f.Bytes)
		if !old.exists() {
			return d.diverges(f.Bytes, "is deleted at the source, and does not exist in the copy")
		}
		d.change(old, mvccwire.KeyValue{Key: f.Bytes})
		return nil
	}
	kv, err := mvccwire.ReadKeyValue(f.Bytes)
	if err != nil || f.Number != linkwire.EventPut || len(kv.Key) == 0 || kv.ModRevision != d.Revision+1 {
		return mvccwire.ErrMalformed
	}
	return d.replayPut(kv)
}

// replayPut stores a put of the source, after checking that it continues the copy's history of that
// key. If the put's lease has not arrived yet, it creates the lease with a placeholder TTL, which
// replayGrant corrects later.
func (d *draft) replayPut(kv mvccwire.KeyValue) error {
	// old is the key's present version in the copy. old.count is what etcd calls its version, and 0
	// if the key does not exist.
	old, created := d.latestForPut(kv.Key), kv.ModRevision
	if old.exists() {
		created = old.created
	}
	if kv.Version != old.count+1 || kv.CreateRevision != created {
		return d.diverges(kv.Key, fmt.Sprintf(
			"has version %d and create revision %d at the source, and would have %d and %d in the copy",
			kv.Version,
			kv.CreateRevision,
			old.count+1,
			created,
		))
	}
	if kv.Lease != 0 {
		if _, found := d.lease(kv.Lease); !found {
			d.leases++
			d.restampLease(Lease{ID: kv.Lease, TTL: linkwire.PlaceholderTTL})
		}
	}

	d.change(old, kv)
	// The put has exceeded the keyspace's quota.
	if d.head.freeBytes() < 0 {
		return mvccwire.ErrNoSpace
	}
	return nil
}

// replayGrant creates a lease of the source, or corrects its TTL.
func (d *draft) replayGrant(id, ttl int64) error {
	ttl = max(ttl, 1)
	switch l, found := d.lease(id); {
	case id == 0 || ttl > state.MaxTTL:
		return mvccwire.ErrMalformed
	case !found && d.head.freeBytes() < leaseOverhead:
		return mvccwire.ErrNoSpace
	case !found:
		// The lease is new. It is counted here, and stored below.
		d.leases++
	case l.TTL == ttl:
		// The lease exists, and needs no correction.
		return nil
	}
	d.restampLease(Lease{ID: id, TTL: ttl})
	return nil
}

// replayDrop removes a lease that has ended at the source. It leaves a lease that still has keys,
// because deleting them would make a revision that the source does not have.
func (d *draft) replayDrop(id int64) {
	hasKeys := false
	d.eachAttached(id, nil, func([]byte) bool {
		hasKeys = true
		return false
	})
	if !hasKeys {
		_ = d.revoke(id) // it may be gone already
	}
}
