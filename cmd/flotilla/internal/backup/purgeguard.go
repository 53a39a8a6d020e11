package backup

import (
	"cmp"
	"context"
	"errors"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/preflight"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// checkClusterIsLost guards "backup purge --force", which is for the backup of a lost cluster. It
// refuses if the cluster answers, still has one of groups, and writes to the timeline that reader
// reads. It asks at the endpoints in s, and at the addresses in the saved catalog. Without a
// client's certificate it cannot ask, and lets the purge go on.
func checkClusterIsLost(ctx context.Context, s *cmdline.Settings, reader *backup.Reader, groups []wire.GroupID) error {
	cfg, err := connect.IfConfigured(s, savedAddresses(ctx, reader))
	if cfg == nil {
		return err
	}
	c, err := client.Direct(*cfg)
	if err != nil {
		return err
	}
	defer c.Close() // an error in closing does not affect the answers

	err = preflight.Check(ctx, c, preflight.Purge(reader.Cluster().String(), groups))
	refusal, refused := errors.AsType[*preflight.Refusal](err)
	if refused && hasLeftTimeline(ctx, *cfg, refusal.Answered, reader) {
		return nil
	}
	return err
}

// checkNoOtherWriter refuses a purge in the backup of another cluster than c's: one that runs, or
// that has kept c's out. A clone reaches its original's backup, and what the clone has deleted may
// be in use there.
func checkNoOtherWriter(c connect.Connection, reader *backup.Reader) error {
	var heartbeat ops.Heartbeat
	isOwn := func() (_ bool, err error) {
		if c.Client != nil {
			heartbeat, err = ops.ShowHeartbeat.Call(c.BaseCtx, connect.PerRequest{Connection: c}, ops.BackupLocation{})
		}
		if errors.Is(err, client.ErrUsage) {
			return true, nil // A node of 0.9 knows no heartbeat.
		}
		return heartbeat.IsOwn, err
	}
	if own, err := isOwn(); own || err != nil {
		return err
	}

	cause := errors.New("another cluster has uploaded to this backup, and may still have the keyspace")
	if !heartbeat.IsExcluded {
		if hasWriter, err := reader.HasWriter(c.BaseCtx, isOwn); !hasWriter {
			return err
		}
		cause = errors.New("a running cluster uploads to this backup, and may still have the keyspace")
	}
	return exit.New(exit.Refused, cause, "if that one has deleted it, purge it there, without --from and --force")
}

// hasLeftTimeline reports whether the cluster of the nodes holders no longer writes to the timeline
// that reader reads, because it has begun another or has stopped its backup. Only a holder with a
// leader of group 0 is asked. Any other may be out of date, and the endpoints may be another
// cluster's.
func hasLeftTimeline(ctx context.Context, cfg client.Config, holders preflight.Answers, reader *backup.Reader) bool {
	led := holders.Filter(func(a preflight.Answer) bool { return a.Report != nil && a.Report.Led() })
	if len(led) == 0 {
		return false
	}
	cfg.Endpoints = []string{led[0].Address}
	c, err := client.Direct(cfg)
	if err != nil {
		return false
	}
	defer c.Close() // an error in closing does not affect the answer

	ctx, cancel := context.WithTimeout(ctx, connect.CostTimeout)
	defer cancel()
	settings, err := c.BackupSettings(ctx)
	return err == nil && (settings.IsZero() || cmp.Or(settings.Timeline, reader.Cluster().String()) != reader.Timeline())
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
