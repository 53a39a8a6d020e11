package survey

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/diagnose"
)

// orders maps the name of each sort order to a function that returns the number to sort a keyspace
// by, its figure. Sorted puts the highest figure first, and sorts keyspaces with equal figures by
// name. Some figures need a word:
//   - "name" is the same for all keyspaces, which leaves only the order by name.
//   - "state" is highest for the worst state.
//   - "latency" is the mean time of a request, in microseconds.
//   - "lag" and "backup" say how far a keyspace is behind the source that it follows, and how far
//     its backup is behind. They are -1 if there is no source or backup, which sorts last.
//
// Usage.Recent has the totals of the last protocol.LoadSeconds seconds.
var orders = map[string]func(*protocol.KeyspaceStatus) float64{
	"name":  func(*protocol.KeyspaceStatus) float64 { return 0 },
	"load":  recentCost,
	"state": func(k *protocol.KeyspaceStatus) float64 { return float64(severity(*k)) },
	"size":  func(k *protocol.KeyspaceStatus) float64 { return float64(k.SizeBytes) },
	"keys":  func(k *protocol.KeyspaceStatus) float64 { return float64(k.Keys) },
	"reads": func(k *protocol.KeyspaceStatus) float64 {
		return float64(k.Usage.Recent.Reads)
	},
	"writes":      func(k *protocol.KeyspaceStatus) float64 { return k.WritesPerSecond },
	"watches":     func(k *protocol.KeyspaceStatus) float64 { return float64(k.Watches) },
	"leases":      func(k *protocol.KeyspaceStatus) float64 { return float64(k.Leases) },
	"connections": func(k *protocol.KeyspaceStatus) float64 { return float64(k.Usage.Connections) },
	"refused": func(k *protocol.KeyspaceStatus) float64 {
		return float64(k.Usage.Refused.Sum())
	},
	"bytes": func(k *protocol.KeyspaceStatus) float64 {
		return float64(k.Usage.Recent.ReceivedBytes + k.Usage.Recent.SentBytes)
	},
	"latency": func(k *protocol.KeyspaceStatus) float64 {
		l := &k.Usage.Recent
		return float64(l.ReadUS+l.WriteUS) / float64(max(l.Reads+l.Writes, 1))
	},
	"lag": func(k *protocol.KeyspaceStatus) float64 {
		if k.Link == nil {
			return -1
		}
		return float64(k.Link.LagMS)
	},
	"backup": func(k *protocol.KeyspaceStatus) float64 {
		if k.Backup == nil {
			return -1
		}
		return k.Backup.BehindSeconds
	},
}

// recentCost estimates the CPU time of k's recent reads, writes and refused requests, and of the
// events of its watches.
//
// There are two counts of writes, and each misses some, so the higher one is taken. WritesPerSecond
// counts new revisions, but the renewal of a lease makes none. recent.Writes counts the requests of
// clients, but not those that came through a node that has not reported.
func recentCost(k *protocol.KeyspaceStatus) float64 {
	recent := &k.Usage.Recent
	writes := max(int64(math.Round(k.WritesPerSecond*protocol.LoadSeconds)), recent.Writes)
	return float64(diagnose.Cost(recent.Reads+recent.Refusals+writes, recent.ReceivedBytes+recent.SentBytes))
}

// Sorted returns a sorted copy of list. order names what to sort by, such as "reads", and the
// highest value comes first. The order "name" is alphabetical. A "-" before the order reverses it.
// For an unknown order, the error lists the known ones.
func Sorted(list []protocol.KeyspaceStatus, order string) ([]protocol.KeyspaceStatus, error) {
	name, reversed := strings.CutPrefix(order, "-")
	figure := orders[name]
	if figure == nil {
		return nil, fmt.Errorf("keyspaces sort by %s, not by %.40q",
			strings.Join(slices.Sorted(maps.Keys(orders)), ", "), order)
	}

	type row struct {
		figure float64
		*protocol.KeyspaceStatus
	}
	rows := make([]row, len(list))
	for i := range list {
		rows[i] = row{figure(&list[i]), &list[i]}
	}

	slices.SortFunc(rows, func(a, b row) int {
		return cmp.Or(cmp.Compare(b.figure, a.figure), cmp.Compare(a.Name, b.Name))
	})
	if reversed {
		slices.Reverse(rows)
	}

	sorted := slices.Clone(list)
	for i, r := range rows {
		sorted[i] = *r.KeyspaceStatus
	}
	return sorted, nil
}
