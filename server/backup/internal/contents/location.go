package contents

import (
	"flotilla/catalog"
	"flotilla/server/backup/bucket"
)

// BucketLocationOf returns what is needed to connect to the bucket of b. To compare two locations,
// use IsAt.
func BucketLocationOf(b catalog.Backup) bucket.Location {
	return bucket.Location{
		URL:         b.To,
		Endpoint:    b.Endpoint,
		Region:      b.Region,
		Credentials: b.Credentials,
	}
}

// IsAt reports whether the settings b name that location, however they spell it.
func IsAt(b catalog.Backup, to, endpoint string) bool {
	return BucketLocationOf(b).Canonical() == bucket.Location{URL: to, Endpoint: endpoint}.Canonical()
}
