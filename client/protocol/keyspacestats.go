package protocol

import (
	"math"
	"slices"

	"flotilla/raft/wire"
)

// AlarmNoSpace is the alarm of a keyspace that has reached its quota.
const AlarmNoSpace = "NOSPACE"

// KeyspaceStatus has the statistics of one keyspace: those of one node in a report, those of the
// cluster in a survey.
type KeyspaceStatus struct {
	Name  string       `json:"name"`
	Group wire.GroupID `json:"group"`
	// State is that of its group, or says why it refuses clients. In a report it is "",
	// GroupFenced, GroupAlarmed or GroupDisksFull.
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
	// WritesPerSecond is the mean number of new revisions over the last ten seconds, to one
	// decimal.
	WritesPerSecond float64 `json:"writes_per_second"`
	// Leases and the three fields after it need VersionAccess.
	Leases int64 `json:"leases"`
	// Usage does not depend on Measured, because a node without a replica serves clients too.
	Usage KeyspaceUsage `json:"usage,omitzero"`
	// Backup comes from the node that leads the keyspace. It is nil if no backup is configured.
	Backup *KeyspaceBackup `json:"backup,omitzero"`
	// History is nil unless this one keyspace was asked for.
	History *KeyspaceHistory `json:"history,omitzero"`
	// Alarm is AlarmNoSpace or "".
	Alarm string `json:"alarm"`
	// Open says that callers without a certificate are admitted while Auth is off. Authorities
	// counts the CAs that the keyspace trusts. Only the answer to KeyspaceList has these two, from
	// VersionAccess on.
	Open        bool  `json:"open,omitzero"`
	Authorities int64 `json:"authorities,omitzero"`
	// Link is nil unless the keyspace has a source. It needs VersionCommands.
	Link *KeyspaceLink `json:"link,omitzero"`
}

// HasAccess reports whether k admits anyone besides the holders of the cluster's certificates.
func (k KeyspaceStatus) HasAccess() bool { return k.Open || k.Authorities > 0 }

// KeyspaceTotals sum up all keyspaces, also those that a list leaves out.
type KeyspaceTotals struct {
	Count           int64   `json:"count"`
	SizeBytes       int64   `json:"size_bytes"`
	WritesPerSecond float64 `json:"writes_per_second"`
	Watches         int64   `json:"watches"`
	Alarms          int64   `json:"alarms"`
}

// appendKeyspaceStats appends the totals and up to limit keyspaces of s, and then as many usage
// records as keep dst within end bytes. It is written by hand, because the layout has
// optional parts:
//
//	count, size, writes, watches, alarms,  the totals
//	hasAccess,                             only in an array of 7 or 8 fields
//	rows,                                  11 columns each, or 13 if hasAccess is true
//	usage                                  only in an array of 8 fields
func appendKeyspaceStats(dst []byte, s *Status, limit, end int) []byte {
	t := &s.KeyspaceTotals
	fields, columns := 6, 11
	// The field hasAccess signals that the rows have two more columns.
	if slices.ContainsFunc(s.Keyspaces, KeyspaceStatus.HasAccess) {
		fields, columns = 7, 13
	}

	usage := usageRecords(s.Keyspaces[:min(len(s.Keyspaces), limit)])
	if len(usage) > 0 {
		fields = 8
	}

	dst = appendCounts(
		wire.AppendArray(dst, fields),
		t.Count,
		t.SizeBytes,
		tenths(t.WritesPerSecond),
		t.Watches,
		t.Alarms,
	)
	if fields >= 7 {
		dst = wire.AppendBool(dst, columns > 11)
	}

	dst = appendList(dst, s.Keyspaces, limit, columns, func(dst []byte, k *KeyspaceStatus) []byte {
		dst = wire.AppendString(dst, cut(k.Name))
		dst = wire.AppendUint(dst, uint64(k.Group))
		dst = appendState(dst, groupStates, k.State)
		dst = appendCounts(dst, k.Watches)
		dst = wire.AppendBool(dst, k.Measured)
		dst = appendCounts(dst, k.SizeBytes, k.QuotaBytes, k.Keys, k.Revision, tenths(k.WritesPerSecond))
		dst = wire.AppendString(dst, cut(k.Alarm))
		if columns > 11 {
			dst = appendCounts(wire.AppendBool(dst, k.Open), k.Authorities)
		}
		return dst
	})
	if fields == 8 {
		dst = appendUsage(dst, usage, end)
	}
	return dst
}

// readKeyspaceStats reads what appendKeyspaceStats wrote.
func readKeyspaceStats(r *wire.Reader, s *Status) {
	count := func() int64 { return int64(r.UintMax(math.MaxInt64)) }
	rate := func() float64 { return float64(r.UintMax(math.MaxUint32)) / 10 }
	fields, columns := r.ArrayLen(8), 11
	s.KeyspaceTotals = KeyspaceTotals{
		Count:           count(),
		SizeBytes:       count(),
		WritesPerSecond: rate(),
		Watches:         count(),
		Alarms:          count(),
	}
	// The statistics are sent only if there is a keyspace.
	if s.KeyspaceTotals.Count == 0 || fields < 6 {
		r.Fail("keyspaces", wire.ErrInvalid)
	}
	if fields >= 7 && r.Bool() {
		columns = 13
	}

	s.Keyspaces = readList(r, MaxGroups, columns, func() KeyspaceStatus {
		k := KeyspaceStatus{
			Name:            r.String(MaxTextBytes),
			Group:           wire.GroupID(r.Uint()),
			State:           readState(r, groupStates),
			Watches:         count(),
			Measured:        r.Bool(),
			SizeBytes:       count(),
			QuotaBytes:      count(),
			Keys:            count(),
			Revision:        count(),
			WritesPerSecond: rate(),
			Alarm:           r.String(MaxTextBytes),
		}
		if columns == 13 {
			k.Open, k.Authorities = r.Bool(), count()
		}
		return k
	})
	if fields == 8 {
		readUsage(r, s.Keyspaces)
	}
}

// tenths converts a rate to the integer that is sent.
func tenths(rate float64) int64 { return int64(min(math.Round(10*rate), math.MaxUint32)) }

func appendCounts(dst []byte, counts ...int64) []byte {
	for _, n := range counts {
		dst = wire.AppendUint(dst, uint64(max(n, 0)))
	}
	return dst
}
