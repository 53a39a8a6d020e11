package birth

import (
	"flotilla/catalog"
	"flotilla/internal/format/level"
)

// storesTenantsAndMissing reports whether a saved catalog has the level for tenant ids, and for the
// records of what a restore has left out. The restored catalog begins at the same level.
func storesTenantsAndMissing(saved *catalog.View) bool { return saved.Level() >= level.Version05 }
