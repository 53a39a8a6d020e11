package survey

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"flotilla/client/protocol"
)

// orders has the figure behind each order of Sorted. Keyspaces with the same figure are sorted
// by name.
var orders = map[string]func(*protocol.KeyspaceStatus) float64{
	"name":  func(*protocol.KeyspaceStatus) float64 { return 0 },
	"load":  work,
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

// work returns the reads, writes and refusals of k in a second. Writes are its new revisions or its
// clients' proposals, whichever are more: a replica applies writes that came through other nodes,
// and the renewal of a lease makes no revision.
func work(k *protocol.KeyspaceStatus) float64 {
	recent := &k.Usage.Recent
	return float64(recent.Reads+recent.Refusals)/protocol.LoadSeconds +
		max(k.WritesPerSecond, float64(recent.Writes)/protocol.LoadSeconds)
}

// Sorted returns a copy of list with the highest of a figure first, such as "reads". The order
// "name" is alphabetical. A "-" before the order reverses it. The error names all orders.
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
