package catalog

import (
	"fmt"

	"flotilla/internal/format/level"
	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
)

// Tenure is what the catalog notes when a keyspace loses its name, from upgrade level 9 on
// (DESIGN.md#names-and-tenants). The row stays until the backup has saved it. So no reader has to
// work out from other rows or from clocks whose keyspace it was, and who came next.
//
// Invariants:
//   - Only a keyspace that has lost its name has a Tenure.
//   - Order, Ended and Access never change. They are zero if the name was lost below level 9.
//   - Of two keyspaces that have had a name, the later one has the higher Order.
type Tenure struct {
	// Order is the version of the topology with which the keyspace has lost its name.
	Order uint64
	// Ended is the time of that, in Unix milliseconds, or 0 if it is not known. It dates a base in
	// the backup, and orders nothing.
	Ended int64
	// Access is the last one that the keyspace had under its name.
	Access Access
	// Next is the keyspace that has got the name after this one, or 0 if none has so far.
	// NextSince is the time of that, in Unix milliseconds, or 0 if it is not known.
	Next      wire.GroupID
	NextSince int64
	// NextIsSuccessor says that Next has got the name by a Swap, and so may be the same tenant's.
	NextIsSuccessor bool
	// NeedsNoBackup says that the keyspace was deleted while the cluster had no backup. Its
	// deletion waits for none, and cannot be taken back.
	NeedsNoBackup bool
	// Revision and AuthRevision are those that the keyspace had when its deletion began, from
	// upgrade level 11 on. A backup that ends before them lacks its last writes. Both are 0 if no
	// deletion has waited for the backup.
	Revision     int64 `record:",optional"`
	AuthRevision int64 `record:",optional"`
}

func (t *Tenure) equal(o *Tenure) bool {
	return t.Order == o.Order &&
		t.Ended == o.Ended &&
		t.Access.Equal(o.Access) &&
		t.Next == o.Next &&
		t.NextSince == o.NextSince &&
		t.NextIsSuccessor == o.NextIsSuccessor &&
		t.NeedsNoBackup == o.NeedsNoBackup &&
		t.Revision == o.Revision &&
		t.AuthRevision == o.AuthRevision
}

// recordsTenures reports whether a keyspace that loses its name gets a Tenure, and is immutable.
func (s *View) recordsTenures() bool { return s.Level() >= level.Version09 }

// endTenure returns g with the record that it loses its name at the time at. A keyspace that has
// lost a name already keeps the record of that.
func (s *pendingView) endTenure(g Group, at int64) Group {
	if g.Stage().HasLostName() {
		return g
	}
	g.FormerName = g.Name
	if s.recordsTenures() {
		g.Last = Tenure{Order: s.Topology.Version + 1, Ended: at, Access: g.Access}
	}
	return g
}

// beginTenure notes in the row of the last keyspace that has lost name, if that still exists, that
// the keyspace id has got it at the time at.
func (s *pendingView) beginTenure(name string, id wire.GroupID, at int64, isSuccessor bool) {
	if name == "" || !s.recordsTenures() {
		return
	}
	for i := range s.Groups {
		if g := &s.Groups[i]; g.FormerName == name && g.Last.Next == 0 && g.Stage().HasLostName() {
			followed := *g
			followed.Last.Next, followed.Last.NextSince = id, at
			followed.Last.NextIsSuccessor = isSuccessor
			s.putGroup(followed)
		}
	}
}

// deleting returns g, which has lost its name, with its deletion begun at the time at, in Unix
// seconds. name must have the suffix of a deletion.
func (s *pendingView) deleting(g Group, name string, at int64) Group {
	g.Name, g.Until, g.Access = name, at, Access{Suspended: true}
	g.Last.NeedsNoBackup = g.Last.NeedsNoBackup || s.Backup().IsZero()
	return g
}

// keepImmutable ends the expiry of the keyspaces that have lost their name, for a recovery of group
// 0. An operator may have kept any of them by a change that is lost. Those whose replicas are all
// lost have nothing left to keep.
func (s *pendingView) keepImmutable(term wire.Term) {
	if !s.recordsTenures() {
		return
	}
	for i := range s.Groups {
		if g := s.Groups[i]; g.Stage().HasLostName() && s.LostVoters(&g) < len(g.Members.Voters) {
			Keep{ID: g.ID}.apply(s, term)
		}
	}
}

// validTenures checks the first invariant of Tenure, and that no immutable keyspace admits clients.
func validTenures(s *View) error {
	for i := range s.Groups {
		switch g := &s.Groups[i]; {
		case s.recordsTenures() && g.Stage() == stage.Resumed:
			return fmt.Errorf("group %d has lost its name, but is not suspended", g.ID)
		case g.Last.equal(&Tenure{}):
			// A group without a tenure is valid at any stage.
		case !s.recordsTenures() || !g.Stage().HasLostName():
			return fmt.Errorf("group %d has a tenure, but is no keyspace that has lost its name at level 9", g.ID)
		}
	}
	return nil
}
