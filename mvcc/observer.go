package mvcc

import (
	"slices"

	"flotilla/mvcc/state"
	"flotilla/raft/wire"
)

// Lease is a lease's id, granted TTL and stamp, which is the sequence number of its last grant or
// renewal.
type Lease = state.Lease

// Observer is notified of changes in a Store's machines, once readers can see them. Calls for one
// group come in order. They may call Store.Lookup and Machine.Summary, and must not block. Any
// field may be nil.
//
// It is how a write reaches watches and the expiry of leases: package server/keyspaces observes the
// Store in changesignals.go and leases.go.
type Observer struct {
	// a batch of commands has raised the revision to this
	Advanced   func(g wire.GroupID, revision int64)
	Leased     func(g wire.GroupID, l Lease) // granted or renewed
	LeaseEnded func(g wire.GroupID, id int64)
	Replaced   func(g wire.GroupID) // the machine was created, or has restored a snapshot
	Ended      func(g wire.GroupID) // the replica has left this node
}

// leaseEvent is a change of a lease that observers have not been notified of yet.
type leaseEvent struct {
	Lease
	ended bool
}

// Observe adds an observer for the lifetime of the Store.
func (s *Store) Observe(o Observer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	// Replace the list with a longer copy, so that it can be read without a lock.
	s.observers.Store(new(append(slices.Clip(*s.observers.Load()), o)))
}

// notifyApplied tells the observers of one batch of commands. before and after are the revisions
// around it.
func (s *Store) notifyApplied(g wire.GroupID, before, after int64, leaseEvents []leaseEvent) {
	for _, o := range *s.observers.Load() {
		for _, n := range leaseEvents {
			if n.ended && o.LeaseEnded != nil {
				o.LeaseEnded(g, n.ID)
			} else if !n.ended && o.Leased != nil {
				o.Leased(g, n.Lease)
			}
		}
		if after > before && o.Advanced != nil {
			o.Advanced(g, after)
		}
	}
}

func (s *Store) notifyReplaced(g wire.GroupID) {
	for _, o := range *s.observers.Load() {
		if o.Replaced != nil {
			o.Replaced(g)
		}
	}
}

func (s *Store) notifyEnded(g wire.GroupID) {
	for _, o := range *s.observers.Load() {
		if o.Ended != nil {
			o.Ended(g)
		}
	}
}
