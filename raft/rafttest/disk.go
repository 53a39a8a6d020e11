package rafttest

import (
	"fmt"
	"slices"

	"flotilla/internal/util/assert"
	"flotilla/raft"
	"flotilla/raft/logstore"
	"flotilla/raft/logstore/logstoretest"
	"flotilla/raft/wire"
)

// Disk is one replica's log, on a simulated disk that can crash. A Raft core does no I/O itself. It
// hands out each update of its log together with a token, which is a rising number that identifies
// the write. Write queues the updates in that order, Sync makes them durable one at a time, and
// Crash forgets those still queued. Disk is also its core's LogReader, and the core reads only
// durable entries through it.
//
// Disk also checks the core: Write refuses an update that breaks the rules of a log, and Sync
// notices if the core has changed an update meanwhile.
type Disk struct {
	// store has what is durable, under the fixed group id Group. pending has the queued writes,
	// oldest first.
	store   *logstoretest.Memory
	pending []write
	// broken, if set, is the error that reads return.
	broken error
}

// write is one update on its way to the disk.
type write struct {
	token  raft.Token
	update wire.LogUpdate // as the core handed it out, its slices shared with the core
	copied wire.LogUpdate // a deep copy, to detect whether the core changes the update later
}

// NewDisk returns the disk of a replica that was created with the given membership and has stored
// nothing yet.
func NewDisk(initial wire.Membership) *Disk {
	d := &Disk{store: logstoretest.NewMemory()}
	d.apply(wire.LogUpdate{Create: true, Membership: cloneMembership(initial)})
	return d
}

// Restore returns the durable hard state (term, vote and commit index) and membership, from which a
// core is restarted.
func (d *Disk) Restore() (wire.HardState, wire.Membership) {
	state, _ := d.store.State(Group)
	return state.HardState, cloneMembership(state.Membership)
}

// Break makes Term and Entries fail with err. Break(nil) makes them work again.
func (d *Disk) Break(err error) { d.broken = err }

// Bounds returns the first and the last durable index.
func (d *Disk) Bounds() (first, last wire.Index) { return d.store.Bounds(Group) }

// Term returns the term of the durable entry at i.
func (d *Disk) Term(i wire.Index) (wire.Term, error) {
	if d.broken != nil {
		return 0, d.broken
	}
	return d.store.Term(Group, i)
}

// Entries appends the durable entries of [lo, hi) to dst. It stops at maxBytes, but appends at
// least one entry.
func (d *Disk) Entries(dst []wire.Entry, lo, hi wire.Index, maxBytes int) ([]wire.Entry, error) {
	if d.broken != nil {
		return dst, d.broken
	}
	return d.store.Entries(Group, dst, lo, hi, maxBytes)
}

// Pending returns how many writes are queued.
func (d *Disk) Pending() int { return len(d.pending) }

// Token returns the token of queued write i, counted from 0.
func (d *Disk) Token(i int) raft.Token { return d.pending[i].token }

// Queued returns the update of queued write i, counted from 0.
func (d *Disk) Queued(i int) wire.LogUpdate { return d.pending[i].copied }

// Write queues one update. The error says which rule of wire.LogUpdate the core broke.
func (d *Disk) Write(token raft.Token, u wire.LogUpdate) error {
	if err := d.legal(token, &u); err != nil {
		return fmt.Errorf("write %d: %w", token, err)
	}
	d.pending = append(d.pending, write{token: token, update: u, copied: cloneUpdate(u)})
	return nil
}

// legal checks an update against the log as it will be after all queued writes. Besides the log
// store's rules, tokens must rise, and nothing committed may be undone.
func (d *Disk) legal(token raft.Token, u *wire.LogUpdate) error {
	state, _ := d.store.State(Group)
	// shape has a log's bounds and hard state, without its entries. shape.Apply updates it, and
	// fails if an update breaks the store's rules. Bring shape to the state after all queued
	// writes. newest becomes the token of the last of them.
	shape, newest := logstore.ShapeOf(state), raft.Token(0)
	for _, w := range d.pending {
		_ = shape.Apply(&w.copied) // checked when it was queued
		newest = w.token
	}

	commit := shape.Hard.Commit
	switch err := shape.Apply(u); {
	case token <= newest:
		return fmt.Errorf("token does not rise: the last one was %d", newest)
	case len(u.Entries) > 0 && u.Entries[0].Index <= commit:
		return fmt.Errorf("entry %d overwrites what is committed (commit %d)", u.Entries[0].Index, commit)
	case err != nil:
		return err
	case u.SetHardState && u.HardState.Commit < commit:
		return fmt.Errorf("commit goes back from %d to %d", commit, u.HardState.Commit)
	}
	return nil
}

// Sync makes the oldest queued write durable. It returns the write as it is now on the disk, and an
// error if the core changed the update after it had handed it out.
func (d *Disk) Sync() (raft.Token, wire.LogUpdate, error) {
	assert.That(len(d.pending) > 0, "sync of a disk with nothing queued")
	w := d.pending[0]
	d.pending = slices.Delete(d.pending, 0, 1)
	var err error
	if !sameEntries(w.update.Entries, w.copied.Entries) {
		err = fmt.Errorf("the entries of write %d changed while it was on its way", w.token)
	}
	d.apply(w.copied)
	return w.token, w.copied, err
}

// apply makes a legal update durable.
func (d *Disk) apply(u wire.LogUpdate) {
	u.Group = Group
	err := d.store.Commit([]wire.LogUpdate{u})
	assert.That(err == nil, "the disk refuses a write: %v", err)
}

// Crash forgets the writes that are not durable and returns their number.
func (d *Disk) Crash() int {
	lost := len(d.pending)
	d.pending = nil
	return lost
}

func cloneMembership(m wire.Membership) wire.Membership {
	m.Voters = slices.Clone(m.Voters)
	m.Learners = slices.Clone(m.Learners)
	m.Outgoing = slices.Clone(m.Outgoing)
	m.Demoted = slices.Clone(m.Demoted)
	return m
}

func cloneUpdate(u wire.LogUpdate) wire.LogUpdate {
	u.Entries = slices.Clone(u.Entries)
	if u.SetMembership {
		u.Membership = cloneMembership(u.Membership)
	}
	return u
}

func sameEntries(a, b []wire.Entry) bool {
	return slices.EqualFunc(a, b, func(x, y wire.Entry) bool {
		return x.Term == y.Term && x.Index == y.Index && x.Kind == y.Kind && string(x.Data) == string(y.Data)
	})
}
