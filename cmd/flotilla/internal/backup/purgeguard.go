package backup

import (
	"cmp"
	"context"

	"flotilla/catalog"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/internal/recovery/canvass"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// checkClusterIsLost guards "backup purge --force", which is for the backup of a lost cluster. It
// refuses if the cluster answers, still has one of groups, and writes to the life that reader reads.
// It asks at the endpoints in s, and at the addresses in the saved catalog. Without a client's
// certificate it cannot ask, and lets the purge go on.
func checkClusterIsLost(ctx context.Context, s *cmdline.Settings, reader *backup.Reader, groups []wire.GroupID) error {
	c, err := connect.IfConfigured(s, savedAddresses(ctx, reader))
	if c == nil {
		return err
	}
	defer c.Close() // an error in closing does not affect the answers

	cluster := reader.Cluster().String()
	refusal := canvass.Check(ctx, c, canvass.Purge(cluster, groups))
	if refusal == nil {
		return nil
	}

	// A cluster that runs does not depend on an earlier life, or on a backup that it has stopped.
	ctx, cancel := context.WithTimeout(ctx, connect.CostTimeout)
	defer cancel()
	settings, err := c.BackupSettings(ctx)
	if err == nil && (settings.IsZero() || cmp.Or(settings.Life, cluster) != reader.Life()) {
		return nil
	}
	return refusal
}

// savedAddresses returns the addresses of the members in the backup's newest catalog. It returns
// none if that cannot be read, because a purge needs neither the catalog nor the key to it.
func savedAddresses(ctx context.Context, reader *backup.Reader) (addresses []string) {
	view, err := reader.NewestCatalog(ctx)
	if err != nil {
		return nil
	}
	for _, n := range view.Topology.Nodes {
		if n.State != catalog.NodeRemoved && cmdline.CheckAddress(n.Addr) == nil {
			addresses = append(addresses, n.Addr)
		}
	}
	return addresses
}
