package catalog

import (
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// raiseTo takes the catalog to the level to, unless it is there, and converts what each level on
// the way stores in another form. The command RaiseLevel and the restores share it.
func (s *pendingView) raiseTo(to Level) {
	was := s.Level()
	s.setLevel(max(was, to))
	passes := func(l Level) bool { return was < l && l <= to }
	if passes(level.Version05) {
		// Level 5 stores the revocations of keyspaces in a compact table, so move them there.
		s.putClusterAccess(s.ClusterAccess().Packed())
	}
	if passes(level.Version09) {
		s.migrateToTenures()
	}
	if passes(level.Version10) {
		s.migrateToReservations()
	}
	if passes(level.Version11) {
		s.migrateToTraces()
	}
}

// raisedCopy returns a copy of a saved catalog that has at least the level to, and whose Groups may
// be written. A restore raises it no further than it must, since the level of a saved catalog also
// says how its backup was written. The first start of the new cluster does the rest.
func (s *View) raisedCopy(to Level) *View {
	raised := pendingView{View: new(*s)}
	raised.ownGroups()
	raised.raiseTo(to)
	raised.Topology.Version = s.Topology.Version // no node or placement has changed
	return raised.View
}

// WithMachine returns a catalog like s whose machine versions are at least m. It returns s itself
// if that has them already, and otherwise a copy, at a level that can store them.
//
// A restore may combine a catalog with states that were saved after an upgrade which the catalog
// does not know. The new cluster must then refuse the programs that cannot read those states.
func (s *View) WithMachine(m level.Machine) *View {
	m = m.Max(s.Machine())
	if m == s.Machine() {
		return s
	}
	raised := s.raisedCopy(level.Version07)
	raised.Groups[wire.MetadataGroup].Machine = m
	return raised
}

// WithRoomForMissing returns a copy of s at a level that can store Group.Missing.
func (s *View) WithRoomForMissing() *View { return s.raisedCopy(level.Version05) }
