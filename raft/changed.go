package raft

import "flotilla/raft/wire"

// MembershipAfter returns the membership that a replica with m has once it has applied e.
func MembershipAfter(m wire.Membership, e *wire.Entry) (wire.Membership, error) {
	if e.Kind != wire.EntryChange || e.Index <= m.Index {
		return m, nil
	}
	return changed(m, e)
}
