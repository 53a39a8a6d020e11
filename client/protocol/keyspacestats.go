package protocol

import (
	"math"
	"slices"
	"time"

	"flotilla/raft/wire"
)

// AlarmNoSpace is the alarm of a keyspace that has reached its quota.
const AlarmNoSpace = "NOSPACE"

// KeyspaceStatus has the statistics of one keyspace. It appears in two kinds of Status. In a
// report, which one node makes, it has what that node knows. In a survey, which merges the reports
// of all reachable nodes, it describes the whole cluster.
type KeyspaceStatus struct {
	Name  string       `json:"name"`
	Group wire.GroupID `json:"group"`
	// State is the state of the keyspace's group, or else the reason why the keyspace refuses
	// clients. A report has only such a reason (GroupFenced, GroupAlarmed or GroupDisksFull),
	// or "".
	State string `json:"state"`
	// Watches counts the open watches of clients.
	Watches int64 `json:"watches"`
	// Measured says that a replica has supplied the sizes and counts below. Otherwise they
	// are zero.
	Measured bool `json:"measured"`
	// SizeBytes is the size of the keys, the history and the leases. QuotaBytes is its limit.
	SizeBytes  int64 `json:"size_bytes"`
	QuotaBytes int64 `json:"quota_bytes"`
	Keys       int64 `json:"keys"`
	Revision   int64 `json:"revision"`
	// WritesPerSecond is the mean number of new revisions over the last ten seconds, to one
	// decimal.
	WritesPerSecond float64 `json:"writes_per_second"`
	// Leases counts the leases.
	Leases int64 `json:"leases"`
	// Usage describes the clients' load. It may be set even if Measured is false, because a node
	// without a replica serves clients too.
	Usage KeyspaceUsage `json:"usage,omitzero"`
	// Backup comes from the node that leads the keyspace. It is nil if no backup is configured.
	Backup *KeyspaceBackup `json:"backup,omitzero"`
	// History is nil unless this one keyspace was asked for.
	History *KeyspaceHistory `json:"history,omitzero"`
	// Alarm is AlarmNoSpace or "".
	Alarm string `json:"alarm"`
	// Open says that callers without a certificate are admitted while etcd's authentication is off.
	// Authorities counts the CAs that the keyspace trusts. Both are set only in the answer to
	// KeyspaceList.
	Open        bool  `json:"open,omitzero"`
	Authorities int64 `json:"authorities,omitzero"`
	// Link describes how the keyspace follows a source, and is nil if it has no source.
	Link *KeyspaceLink `json:"link,omitzero"`
	// Stage says where the keyspace is in its life. It is "live" for a tenant's keyspace, and
	// "building", "abandoned", "replaced", "kept", "resumed" or "deleting" for one that is set
	// aside. It is empty if it is not known.
	Stage string `json:"stage,omitzero"`
	// FormerName is the name that a keyspace has lost, under which the backup has it.
	FormerName string `json:"former_name,omitzero"`
	// Expires is the time after which a keyspace that is replaced or still building is deleted.
	Expires time.Time `json:"expires,omitzero"`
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

// The lengths that the array of statistics can have. See appendKeyspaceStats.
const (
	statsFieldsPlain      = 6
	statsFieldsWithAccess = 7
	statsFieldsWithUsage  = 8
	statsFieldsWithStages = 9
)

// The lengths that a keyspace's row can have. The two further columns are Open and Authorities.
const (
	keyspaceColumnsPlain      = 11
	keyspaceColumnsWithAccess = 13
)

// appendKeyspaceStats appends the totals of s, and a row for each of its first limit keyspaces.
// Then it appends usage records, which carry the fields Leases, Usage, Backup, History and Link, as
// long as dst stays within end bytes. The encoding is written by hand, because it is an array of 6
// to 9 fields:
//
//	count, size, writes, watches, alarms  the totals
//	HasAccess                             only in an array of 7 fields or more
//	rows                                  11 columns each, or 13 if HasAccess is true
//	stage records                         only in an array of 9 fields
//	usage records                         only in an array of 8 fields or more
func appendKeyspaceStats(dst []byte, s *Status, limit, end int) []byte {
	t := &s.KeyspaceTotals
	fields, columns := statsFieldsPlain, keyspaceColumnsPlain
	HasAccess := slices.ContainsFunc(s.Keyspaces, KeyspaceStatus.HasAccess)
	if HasAccess {
		fields, columns = statsFieldsWithAccess, keyspaceColumnsWithAccess
	}

	listed := s.Keyspaces[:min(len(s.Keyspaces), limit)]
	usage := usageRecords(listed)
	if len(usage) > 0 {
		fields = statsFieldsWithUsage
	}
	if slices.ContainsFunc(listed, KeyspaceStatus.hasStage) {
		fields = statsFieldsWithStages
	}

	dst = appendCounts(
		wire.AppendArray(dst, fields),
		t.Count,
		t.SizeBytes,
		tenths(t.WritesPerSecond),
		t.Watches,
		t.Alarms,
	)
	if fields >= statsFieldsWithAccess {
		dst = wire.AppendBool(dst, HasAccess)
	}

	dst = appendList(dst, s.Keyspaces, limit, columns, func(dst []byte, k *KeyspaceStatus) []byte {
		dst = wire.AppendString(dst, cut(k.Name))
		dst = wire.AppendUint(dst, uint64(k.Group))
		dst = appendState(dst, groupStates, k.State)
		dst = appendCounts(dst, k.Watches)
		dst = wire.AppendBool(dst, k.Measured)
		dst = appendCounts(dst, k.SizeBytes, k.QuotaBytes, k.Keys, k.Revision, tenths(k.WritesPerSecond))
		dst = wire.AppendString(dst, cut(k.Alarm))
		if HasAccess {
			dst = appendCounts(wire.AppendBool(dst, k.Open), k.Authorities)
		}
		return dst
	})
	if fields == statsFieldsWithStages {
		dst = appendStages(dst, listed)
	}
	if fields >= statsFieldsWithUsage {
		dst = appendUsage(dst, usage, end)
	}
	return dst
}

// readKeyspaceStats reads what appendKeyspaceStats wrote.
func readKeyspaceStats(r *wire.Reader, s *Status) {
	count := func() int64 { return int64(r.UintMax(math.MaxInt64)) }
	rate := func() float64 { return float64(r.UintMax(math.MaxUint32)) / 10 }
	fields, columns := r.ArrayLen(statsFieldsWithStages), keyspaceColumnsPlain
	s.KeyspaceTotals = KeyspaceTotals{
		Count:           count(),
		SizeBytes:       count(),
		WritesPerSecond: rate(),
		Watches:         count(),
		Alarms:          count(),
	}
	// The statistics are sent only if there is a keyspace.
	if s.KeyspaceTotals.Count == 0 || fields < statsFieldsPlain {
		r.Fail("keyspaces", wire.ErrInvalid)
	}
	HasAccess := fields >= statsFieldsWithAccess && r.Bool()
	if HasAccess {
		columns = keyspaceColumnsWithAccess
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
		if HasAccess {
			k.Open, k.Authorities = r.Bool(), count()
		}
		return k
	})
	if fields == statsFieldsWithStages {
		readStages(r, s.Keyspaces)
	}
	if fields >= statsFieldsWithUsage {
		readUsage(r, s.Keyspaces)
	}
}

// tenths converts a rate to the number of tenths, which is what is sent: 2.5 becomes 25.
func tenths(rate float64) int64 { return int64(min(math.Round(10*rate), math.MaxUint32)) }

// appendCounts appends each count as an unsigned integer. A negative count is sent as 0.
func appendCounts(dst []byte, counts ...int64) []byte {
	for _, n := range counts {
		dst = wire.AppendUint(dst, uint64(max(n, 0)))
	}
	return dst
}
