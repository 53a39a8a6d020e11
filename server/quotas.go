package server

import (
	"fmt"

	"flotilla/client/protocol"
	"flotilla/internal/admin/findings"
	"flotilla/internal/admin/findings/emit"
)

// quotaFindings warns if the keyspaces with a replica on the reporting node may together grow beyond its disk. That is not a fault:
// an operator may count on tenants that stay small, and growth is refused before the disk is full.
func quotaFindings(report *protocol.Status) []protocol.Finding {
	var quotas float64 // a library may set quotas whose sum overflows an integer
	for _, k := range report.Keyspaces {
		quotas += float64(k.QuotaBytes) // it is 0 without a local replica
	}
	for _, n := range report.Nodes {
		if n.ID != report.Node || n.Report == nil || n.Report.DiskFreeBytes < 0 {
			continue
		}
		// What other programs have on the disk is of no use to the node.
		if disk := float64(n.Report.DiskUsedBytes + n.Report.DiskFreeBytes); quotas > disk {
			return []protocol.Finding{emit.OnNode(n.ID, findings.QuotasExceedDisk,
				fmt.Sprintf("the quotas of the keyspaces on node %d add up to %.1f GiB, but its disk has room for %.1f GiB", n.ID, quotas/(1<<30), disk/(1<<30)),
				"lower quotas, enlarge the disk or add nodes; a busy keyspace takes three times its size")}
		}
	}
	return nil
}
