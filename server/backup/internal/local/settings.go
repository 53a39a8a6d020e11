package local

import (
	mathrand "math/rand/v2"
	"time"

	"flotilla/catalog"
	"flotilla/server/backup/internal/contents"
)

// Folder identifies the folder of one timeline at one location. timeline is empty for the
// folder that is named after the cluster's id.
type Folder struct{ Location, timeline string }

// Defaults and limits of two settings. Keep is the retention, which is how far back a restore can
// go. Every is the longest interval between saves, catalog.Backup.EverySeconds.
const (
	DefaultKeep  = 30 * 24 * time.Hour
	DefaultEvery = time.Hour
	// MinKeep and MinEvery are small enough for experiments. MaxKeep is the upper limit of both the
	// retention and the interval.
	MinKeep  = time.Minute
	MinEvery = 10 * time.Second
	MaxKeep  = 10 * 365 * 24 * time.Hour
)

// LocationsOf returns the former locations of the backup, followed by the present one.
func LocationsOf(view *catalog.View) (locations []catalog.Backup) {
	for _, f := range view.FormerBackups() {
		locations = append(locations, catalog.Backup{
			To:          f.To,
			Endpoint:    f.Endpoint,
			Region:      f.Region,
			Credentials: f.Credentials,
			Timeline:    f.Timeline,
			Series:      f.Series,
		})
	}
	return append(locations, view.Backup())
}

// FolderOf returns the folder that the settings b name.
func FolderOf(b catalog.Backup) Folder {
	return Folder{contents.BucketLocationOf(b).Canonical(), b.Timeline}
}

// NewSeries returns a random id for a series. The id is 63 bits long, and its lowest bit is set so
// that it is never 0.
func NewSeries() uint64 { return mathrand.Uint64()>>1 | 1 }
