package undo

import (
	"bytes"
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
	Keep     Action = "keep"     // it exists, and the request does not cover such keys
	Skip     Action = "skip"     // it would be written, but had a lease then or has one now
	Conflict Action = "conflict" // it was written after the change, or after the comparison

	// none is for a key that is as it was. No plan lists it.
	none Action = ""
)

// Difference is a key that is not as it was. A pair's ModRevision is 0 if the key did not exist.
type Difference struct {
	Action Action
	Key    []byte
	// Then and Now have no Key.
	Then, Now mvccwire.KeyValue
	// IsObject says that the key is an object of Kubernetes. It is set only if the key is written.
	IsObject bool
	// EndsLease is that of the change which is taken back.
	EndsLease bool
}

// Writes reports whether the undo changes the key.
func (d Difference) Writes() bool {
	return d.Action == Recreate || d.Action == Revert || d.Action == Delete
}

func exists(p mvccwire.KeyValue) bool { return p.ModRevision != 0 }

// sameValue reports whether both pairs are missing, or exist with the same value.
func sameValue(a, b mvccwire.KeyValue) bool {
	return exists(a) == exists(b) && bytes.Equal(a.Value, b.Value)
}

// Plan is the difference between the saved keys and the live ones. It lies in temporary files, and
// must be closed.
type Plan struct {
	// Unmatched has the keys or prefixes of the request that select nothing: no key that existed
	// then or exists now, or no key of the change.
	Unmatched []string
	// Counts has the number of differences with each action. Apply corrects it for the keys that
	// others write meanwhile.
	Counts map[Action]int
	// HeldByLeases is the number of skipped keys that leave the request unmet. It omits those that
	// would have ended with their lease anyway.
	HeldByLeases int
	// Growth is the most that the writes add to the keyspace's size, in bytes.
	Growth int64
	// Largest is the size of the largest key and value that it writes, in bytes.
	Largest int

	request           Request
	differences, late *templist.List[Difference]
	// objects has the writes to objects of Kubernetes, which are not made in the order of the keys.
	objects []object
}

func newPlan(q Request) (*Plan, error) {
	differences, err := templist.New[Difference]("")
	if err != nil {
		return nil, err
	}
	late, err := templist.New[Difference]("")
	if err != nil {
		return nil, errors.Join(err, differences.Close())
	}
	return &Plan{Counts: map[Action]int{}, request: q, differences: differences, late: late}, nil
}

// decide returns the action for d. hasLaterWrite says that the key's last write is not among those
// that are to be undone.
func (q Request) decide(d Difference, hasLaterWrite bool) Action {
	switch {
	case sameValue(d.Then, d.Now) && (d.Then.Lease == d.Now.Lease || hasLaterWrite):
		return none
	case q.MissingOnly && exists(d.Now):
		return Keep
	case hasLaterWrite:
		return Conflict
	case !exists(d.Then) && q.Change == nil && !q.DeleteNewer:
		return Keep
	case d.Then.Lease != 0 || d.Now.Lease != 0:
		// Such a key stands for a session. Without its lease it would never expire.
		return Skip
	case !exists(d.Then):
		return Delete
	case !exists(d.Now):
		return Recreate
	}
	return Revert
}

// add decides the action for d, and adds it unless the key is as it was.
func (p *Plan) add(d Difference, hasLaterWrite bool) (err error) {
	d.Action = p.request.decide(d, hasLaterWrite)
	d.Then.Key, d.Now.Key = nil, nil
	switch {
	case d.Action == none:
		return nil
	case d.Action == Skip:
		err = p.countSkipped(d)
	case d.Writes():
		p.Growth += int64(len(d.Key)+len(d.Then.Value)) + pairFraming + state.RecordOverhead
		p.Largest = max(p.Largest, len(d.Key)+len(d.Then.Value))
		d.IsObject = isObject(d)
		if d.IsObject {
			err = p.addObject(d)
		}
	}
	if err != nil {
		return err
	}
	p.Counts[d.Action]++
	return p.differences.Add(d)
}

// countSkipped adds d to HeldByLeases, unless its old value is back or would have expired by now.
// Neither excuses a key that has lost its lease, because that now stays for ever. Nor does the end
// of a lease, if that is the very change to take back.
func (p *Plan) countSkipped(d Difference) error {
	isPermanent := exists(d.Now) && d.Now.Lease == 0
	if d.Then.Lease != 0 && !isPermanent && !d.EndsLease {
		running, err := p.request.Leases()
		if err != nil || !running[d.Then.Lease] || sameValue(d.Then, d.Now) {
			return err
		}
	}
	p.HeldByLeases++
	return nil
}

// Differences yields the keys that were not as they had been when they were compared, in order.
func (p *Plan) Differences() iter.Seq2[Difference, error] { return p.differences.All() }

// Late yields the keys that Apply has left alone, because others wrote them after the comparison.
func (p *Plan) Late() iter.Seq2[Difference, error] { return p.late.All() }

// Writes returns the number of keys that the plan changes.
func (p *Plan) Writes() int { return p.Counts[Recreate] + p.Counts[Revert] + p.Counts[Delete] }

// Close frees the temporary files.
func (p *Plan) Close() error { return errors.Join(p.differences.Close(), p.late.Close()) }
