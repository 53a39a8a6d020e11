package mvcc

import (
	"slices"

	"flotilla/internal/format/state"
	"flotilla/raft/wire"
)

// Lease describes a lease by its id, its granted TTL and its stamp. The stamp is the sequence
// number of the lease's last grant or renewal.
type Lease = state.Lease

// Observer is notified of changes in a Store's machines, once readers can see them. Calls for one
// group come in order. They may call Store.Lookup and Machine.Summary, and must not block. Any
// field may be nil.
//
// It is how a write reaches watches and the expiry of leases: package server/keyspaces observes the
// Store in changesignals.go and leases.go.
type Observer struct {
	// Advanced is called when a batch of commands has raised the revision. It gets the new one.
	Advanced func(g wire.GroupID, revision int64)
	// Leased is called when a lease has been granted or renewed.
	Leased func(g wire.GroupID, l Lease)
	// LeaseEnded is called when the lease with this id has ceased to exist.
	LeaseEnded func(g wire.GroupID, id int64)
	// Replaced is called when the group's machine has been created, or has restored a snapshot.
	Replaced func(g wire.GroupID)
	// Ended is called when the group's replica has left this node.
	Ended func(g wire.GroupID)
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
