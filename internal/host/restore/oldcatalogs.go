package restore

import "flotilla/internal/format/level"

// storesSavedIndex reports whether a restored cluster at the level at may store Group.SavedIndex.
func storesSavedIndex(at level.Level) bool { return at >= level.Version11 }

// marksInheritedLinks reports whether the keyspaces of a saved cluster at the level at may store
// that their link is inherited. The restored cluster begins at the same level.
func marksInheritedLinks(at level.Level) bool { return at >= level.Version08 }
