package protocol

import (
	"math"

	"flotilla/raft/wire"
)

// AlarmNoSpace is the alarm of a keyspace that has reached its quota.
const AlarmNoSpace = "NOSPACE"

// KeyspaceStatus has the figures of one keyspace: those of one node in a report, those of the cluster in a survey.
type KeyspaceStatus struct {
	Name  string       `json:"name"`
	Group wire.GroupID `json:"group"`
	// State is that of its group. It is "" in a report.
	State string `json:"state"`
	// Watches counts the open watches of clients.
	Watches int64 `json:"watches"`
	// Measured says that a replica has reported. Otherwise the fields below are zero.
	Measured bool `json:"measured"`
	// SizeBytes is what QuotaBytes bounds: keys, history and leases.
	SizeBytes  int64 `json:"size_bytes"`
	QuotaBytes int64 `json:"quota_bytes"`
	Keys       int64 `json:"keys"`
	Revision   int64 `json:"revision"`
	// WritesPerSecond is the mean number of new revisions over the last ten seconds, to one decimal.
	WritesPerSecond float64 `json:"writes_per_second"`
	// Alarm is AlarmNoSpace or "".
	Alarm string `json:"alarm"`
}

// KeyspaceTotals sum up all keyspaces, also those that a list leaves out.
type KeyspaceTotals struct {
	Count           int64   `json:"count"`
	SizeBytes       int64   `json:"size_bytes"`
	WritesPerSecond float64 `json:"writes_per_second"`
	Watches         int64   `json:"watches"`
	Alarms          int64   `json:"alarms"`
}

// appendFigures appends the totals and up to limit keyspaces of s.
func appendFigures(dst []byte, s *Status, limit int) []byte {
	t := &s.KeyspaceTotals
	dst = appendCounts(wire.AppendArray(dst, 6), t.Count, t.SizeBytes, tenths(t.WritesPerSecond), t.Watches, t.Alarms)
	return appendList(dst, s.Keyspaces, limit, 11, func(dst []byte, k *KeyspaceStatus) []byte {
		dst = appendState(wire.AppendUint(wire.AppendString(dst, cut(k.Name)), uint64(k.Group)), groupStates, k.State)
		dst = wire.AppendBool(appendCounts(dst, k.Watches), k.Measured)
		return wire.AppendString(appendCounts(dst, k.SizeBytes, k.QuotaBytes, k.Keys, k.Revision, tenths(k.WritesPerSecond)), cut(k.Alarm))
	})
}

func readFigures(r *wire.Reader, s *Status) {
	count := func() int64 { return int64(r.UintMax(math.MaxInt64)) }
	rate := func() float64 { return float64(r.UintMax(math.MaxUint32)) / 10 }
	r.Array(6)
	if s.KeyspaceTotals = (KeyspaceTotals{count(), count(), rate(), count(), count()}); s.KeyspaceTotals.Count == 0 {
		r.Fail("keyspaces", wire.ErrInvalid)
	}
	s.Keyspaces = readList(r, MaxGroups, 11, func() KeyspaceStatus {
		return KeyspaceStatus{
			Name: r.String(MaxTextBytes), Group: wire.GroupID(r.Uint()), State: readState(r, groupStates), Watches: count(), Measured: r.Bool(),
			SizeBytes: count(), QuotaBytes: count(), Keys: count(), Revision: count(), WritesPerSecond: rate(), Alarm: r.String(MaxTextBytes),
		}
	})
}

func tenths(rate float64) int64 { return int64(min(math.Round(10*rate), math.MaxUint32)) }

func appendCounts(dst []byte, counts ...int64) []byte {
	for _, n := range counts {
		dst = wire.AppendUint(dst, uint64(max(n, 0)))
	}
	return dst
}
