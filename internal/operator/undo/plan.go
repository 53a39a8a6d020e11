package undo

import (
	"bytes"
	"context"
	"errors"
	"iter"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
	"flotilla/internal/sys/templist"
)

// pairFraming is the most that a stored pair takes besides its key and value: six tags, two lengths
// and four numbers.
const pairFraming = 6 + 2*5 + 4*10

// Action says what an undo does about a key that is not as it was.
type Action string

// These are the actions. Only the first three write.
const (
	Recreate Action = "recreate" // the key is missing
	Revert   Action = "revert"   // it has another value
	Delete   Action = "delete"   // it is newer, and such keys are to be deleted
	Keep     Action = "keep"     // it is newer
	Skip     Action = "skip"     // it would be written, but had a lease then or has one now
)

// Difference is a key that is not as it was. A pair's ModRevision is 0 if the key did not exist.
type Difference struct {
	Action Action
	Key    []byte
	// Then and Now have no Key.
	Then, Now mvccwire.KeyValue
}

// Writes reports whether the undo changes the key.
func (d Difference) Writes() bool { return d.Action != Keep && d.Action != Skip }

// Plan is the difference between the saved keys and the live ones. It lies in a temporary file, and
// must be closed.
type Plan struct {
	// Compared is the number of selected keys that existed then or exist now.
	Compared int
	// Counts has the number of differences with each action.
	Counts map[Action]int
	// Growth is the most that the writes add to the keyspace's size, in bytes.
	Growth int64

	differences *templist.List[Difference]
}

// Request says what to compare.
type Request struct {
	Keys mvccwire.KeyRange
	// Saved yields the saved pairs of Keys, in order.
	Saved iter.Seq2[mvccwire.KeyValue, error]
	// DeleteNewer deletes the keys that the saved state lacks.
	DeleteNewer bool
	// Progress, if set, is called with the number of keys that are compared so far.
	Progress func(keys int)
}

// Compare reads the live keys, and returns how they differ from the saved ones.
func Compare(ctx context.Context, live Keyspace, q Request) (*Plan, error) {
	differences, err := templist.New[Difference]("")
	if err != nil {
		return nil, err
	}
	p := &Plan{Counts: map[Action]int{}, differences: differences}
	if err := p.merge(ctx, live, q); err != nil {
		return nil, errors.Join(err, p.Close())
	}
	return p, nil
}

// merge walks through both sorted ranges, and adds their differences to p.
func (p *Plan) merge(ctx context.Context, live Keyspace, q Request) error {
	nextSaved, stopSaved := iter.Pull2(q.Saved)
	defer stopSaved()
	nextLive, stopLive := iter.Pull2(livePairs(ctx, live, q.Keys))
	defer stopLive()

	saved, savedErr, hasSaved := nextSaved()
	present, liveErr, hasLive := nextLive()
	for hasSaved || hasLive {
		if err := errors.Join(savedErr, liveErr, ctx.Err()); err != nil {
			return err
		}
		order := bytes.Compare(saved.Key, present.Key)
		takesSaved, takesLive := hasSaved && (!hasLive || order <= 0), hasLive && (!hasSaved || order >= 0)

		var d Difference
		if takesSaved {
			d.Key, d.Then = saved.Key, saved
			saved, savedErr, hasSaved = nextSaved()
		}
		if takesLive {
			d.Key, d.Now = present.Key, present
			present, liveErr, hasLive = nextLive()
		}
		if err := p.add(d, q.DeleteNewer); err != nil {
			return err
		}
		p.Compared++
		if q.Progress != nil {
			q.Progress(p.Compared)
		}
	}
	return p.differences.Flush()
}

// add decides the action for d, and adds it unless the key is as it was.
func (p *Plan) add(d Difference, deleteNewer bool) error {
	existed, exists := d.Then.ModRevision != 0, d.Now.ModRevision != 0
	switch {
	case existed && exists && bytes.Equal(d.Then.Value, d.Now.Value) && d.Then.Lease == d.Now.Lease:
		return nil
	case !existed && !deleteNewer:
		d.Action = Keep
	case d.Then.Lease != 0 || d.Now.Lease != 0:
		// Such a key stands for a session. Without its lease it would never expire.
		d.Action = Skip
	case !existed:
		d.Action = Delete
	case !exists:
		d.Action = Recreate
	default:
		d.Action = Revert
	}

	if d.Writes() {
		p.Growth += int64(len(d.Key)+len(d.Then.Value)) + pairFraming + state.RecordOverhead
	}
	p.Counts[d.Action]++
	d.Then.Key, d.Now.Key = nil, nil
	return p.differences.Add(d)
}

// Differences yields the keys that are not as they were, in order.
func (p *Plan) Differences() iter.Seq2[Difference, error] { return p.differences.All() }

// Writes returns the number of keys that the plan changes.
func (p *Plan) Writes() int { return p.Counts[Recreate] + p.Counts[Revert] + p.Counts[Delete] }

// Close frees the temporary file.
func (p *Plan) Close() error { return p.differences.Close() }
