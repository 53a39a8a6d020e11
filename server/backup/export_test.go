package backup

import (
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/read"
	"flotilla/server/backup/internal/ship"
)

// Jobs lets the tests reach the parts of a Shipper.
func Jobs(s *Shipper) *ship.Shipper { return &s.jobs }

// These methods let the tests reach the parts of a Reader and of a State.

func (r *Reader) Stored() *contents.Reader { return r.stored }

func (r *Reader) Replayer() *read.Replayer { return r.replayer }

func (r *Reader) ClusterRestore() *read.ClusterRestore {
	return read.NewClusterRestore(r.replayer, r.isThorough)
}

func (s *State) Replayed() *read.State { return s.replayed }
