package backup

import (
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/ship"
)

// Jobs lets the tests reach the parts of a Shipper.
func Jobs(s *Shipper) *ship.Shipper { return &s.jobs }

// These methods let the tests reach the parts of a Reader and of a State.

func (r *Reader) Stored() *contents.Reader { return r.stored }

func (r *Reader) Replayer() *contents.Replayer { return r.replayer }

func (r *Reader) ClusterRestore() *contents.ClusterRestore {
	return contents.NewClusterRestore(r.replayer, r.isThorough)
}

func (s *State) Replayed() *contents.State { return s.replayed }
