package recovery

import (
	"flotilla/catalog"
	"flotilla/internal/format/level"
)

// keepsFormerKeyspaces reports whether a recovery of group 0 at the level of v keeps the keyspaces
// that have lost their name. Group 0 is recovered before the cluster can raise an old level.
func keepsFormerKeyspaces(v *catalog.View) bool { return v.Level() >= level.Version09 }
