package keyspaces

import (
	"log/slog"
	"time"

	"flotilla"
	"flotilla/internal/format/mvccwire"
)

const (
	// nearlyFull is the share of its quota at which the log warns of a keyspace. Status warns at
	// the same share.
	nearlyFull = 0.8
	// freedLogInterval is the least time between any line about a keyspace and a line that says
	// that it has free quota again. So a tenant that hovers at its quota causes a few lines a
	// minute at most.
	freedLogInterval = time.Minute
)

// fullness says how much of its quota a keyspace uses.
type fullness uint8

const (
	belowThreshold fullness = iota
	filling
	full
)

func fullnessOf(s mvccwire.Summary) fullness {
	switch {
	case s.NoSpace && s.Quota-s.Size < MaxCommand:
		// The alarm NOSPACE alone proves nothing, because a tenant can raise it at will. The
		// keyspace counts as full only if the largest command would not fit either.
		return full
	case float64(s.Size) >= nearlyFull*float64(s.Quota):
		return filling
	}
	return belowThreshold
}

// quotaLogger logs how one replica fills. Only the replica's Apply uses it.
type quotaLogger struct {
	logged   fullness
	loggedAt time.Time
}

// update logs a line if the fullness has changed since the last line. A rise is logged immediately,
// and a fall only after freedLogInterval.
func (q *quotaLogger) update(log *slog.Logger, g flotilla.GroupID, s mvccwire.Summary) {
	now := fullnessOf(s)
	if now == q.logged || (now < q.logged && time.Since(q.loggedAt) < freedLogInterval) {
		return
	}
	args := []any{"group", g, "size_bytes", s.Size, "quota_bytes", s.Quota}
	switch {
	case now < q.logged:
		log.Info("a keyspace has free quota again", args...)
	case now == filling:
		log.Warn("a keyspace uses 80% of its quota or more", args...)
	default:
		log.Warn("a keyspace is full, and refuses puts", args...)
	}
	q.logged, q.loggedAt = now, time.Now()
}
