package catalog

import (
	"strings"
	"time"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// The revocation of a name covers the certificates up to a time that one node's clock has given. If
// that clock was fast, it also covers those that are issued after it (DESIGN.md#revocations).

// correctedNote begins the Note of a revocation that was corrected. The former time follows.
const correctedNote = "corrected from "

// CorrectRevocation is the only command that lowers the time up to which the certificates of the
// keyspace Name are revoked. It sets Revocation.At and Reservation.OwnAfter to To, each only if it
// is From. So a command that arrives late undoes no later revocation. Both are Unix times.
//
// It needs upgrade level 11, and is exported for flotilla's own packages.
type CorrectRevocation struct {
	Name     string `max:"name"`
	From, To uint64 `max:"number"`
}

// Append implements Change.
func (c CorrectRevocation) Append(dst []byte) []byte {
	return appendChange(dst, kindCorrectRevocation, &c)
}

func (c CorrectRevocation) apply(s *pendingView, _ wire.Term) Result {
	if s.Level() < level.Version11 || c.To == 0 || c.To >= c.From {
		return Result{RefusedInvalid, 0}
	}
	cluster := s.ClusterAccess()
	if r, found := cluster.RevokedNames.find(c.Name); found && r.At == c.From {
		r.At = c.To
		r.Note = correctedNote + time.Unix(int64(c.From), 0).UTC().Format(time.RFC3339)
		cluster.RevokedNames = cluster.RevokedNames.with(r)
	}
	if r := cluster.Reservations.find(c.Name); r.OwnAfter == c.From {
		r.OwnAfter = c.To
		cluster = cluster.withReservation(r, s.Level())
	}
	return s.putClusterAccess(cluster)
}

// Corrects reports whether r has had the time of other, a revocation of the same certificates,
// until that was corrected. Backups and other sites may still have that time. It is exported for
// flotilla's own packages.
func (r Revocation) Corrects(other Revocation) bool {
	text, isCorrected := strings.CutPrefix(r.Note, correctedNote)
	if !isCorrected || r.Kind != RevokedKeyspace || r.At >= other.At {
		return false
	}
	former, err := time.Parse(time.RFC3339, text)
	return err == nil && uint64(former.Unix()) == other.At
}
