package contents

import (
	"flotilla/catalog"
	"flotilla/internal/format/level"
)

// recordsTenures reports whether a keyspace that lost its name got a catalog.Tenure, and was
// uploaded to every new location. Otherwise the files whose names end in _level8.go stand in.
func recordsTenures(v *catalog.View) bool { return v.Level() >= level.Version09 }
