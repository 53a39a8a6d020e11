package backup

import (
	"flotilla/server/backup/internal/ship"
)

// Jobs lets the tests reach the parts of a Shipper.
func Jobs(s *Shipper) *ship.Shipper { return &s.jobs }
