package saved

import (
	"slices"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// WithMachine returns a catalog like v whose machine versions are at least m. It returns v itself
// if that has them already, and otherwise a copy.
//
// A restore may combine a catalog with states that were saved after an upgrade which the catalog
// does not know. The new cluster must then refuse the programs that cannot read those states.
func WithMachine(v *catalog.View, m level.Machine) *catalog.View {
	m = m.Max(v.Machine())
	if m == v.Machine() {
		return v
	}

	raised := *v
	raised.Groups = slices.Clone(v.Groups)
	meta := &raised.Groups[wire.MetadataGroup]
	meta.Machine = m
	if v.Level() < level.Version05 {
		// Level 5 stores group 0's Access in packed form, so convert it.
		meta.Access = meta.Access.Packed()
	}
	raised.Upgraded = true
	raised.Finalized = max(v.Level(), level.Version07)
	return &raised
}
