package purge

import (
	"cmp"
	"context"
	"errors"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/preflight"
	"flotilla/server/backup"
)

// settingsTimeout bounds the request for the backup settings of a cluster that is said to be lost.
const settingsTimeout = 5 * time.Second

// These errors refuse a purge in a backup that another cluster uses. Nothing has been erased.
var (
	ErrOtherCluster   = errors.New("another cluster has uploaded to this backup, and may still have the keyspace")
	ErrRunningCluster = errors.New("a running cluster uploads to this backup, and may still have the keyspace")
)

// PreflightError means that the preflight check of a forced purge has refused it, or could not be
// made. Nothing has been erased.
type PreflightError struct{ Err error }

// Error returns the text of the cause.
func (e *PreflightError) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *PreflightError) Unwrap() error { return e.Err }

// EraseError means that the erasure itself has failed. Some of the data may be gone.
type EraseError struct{ Err error }

// Error returns the text of the cause.
func (e *EraseError) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *EraseError) Unwrap() error { return e.Err }

// Execute erases p.Groups from the backup. It runs the guards before the confirmation, and again
// after it, because the operator may take a long time to answer.
func (p *Plan) Execute(ctx context.Context) (backup.Purged, error) {
	if len(p.Groups) == 0 {
		return backup.Purged{}, nil
	}
	if p.request.Confirm != nil {
		if err := p.guard(ctx); err != nil {
			return backup.Purged{}, err
		}
		if err := p.request.Confirm(p.Groups); err != nil {
			return backup.Purged{}, err
		}
	}
	if err := p.guard(ctx); err != nil {
		return backup.Purged{}, err
	}
	done, err := p.reader.Purge(ctx, p.Groups)
	if err != nil {
		return done, &EraseError{err}
	}
	return done, nil
}

// guard fails if some cluster may still need the groups.
func (p *Plan) guard(ctx context.Context) error {
	if p.request.Force {
		if err := p.checkClusterIsLost(ctx); err != nil {
			return &PreflightError{err}
		}
	} else if p.cluster.Client == nil {
		return nil // The deletion was read from the backup's own catalog.
	}
	return p.checkNoOtherWriter(ctx)
}

// checkClusterIsLost refuses a forced purge if the cluster answers, still runs one of the groups,
// and writes to this timeline. If the cluster cannot be asked for want of a certificate, the purge
// is allowed.
func (p *Plan) checkClusterIsLost(ctx context.Context) error {
	cfg, err := p.request.ClientConfig(p.savedAddresses(ctx))
	if cfg == nil {
		return err
	}
	c, err := client.Direct(*cfg)
	if err != nil {
		return err
	}
	defer c.Close() // An error in closing does not affect the answers.

	err = preflight.Check(ctx, c, preflight.Purge(p.reader.Cluster().String(), p.Groups))
	refusal, refused := errors.AsType[*preflight.Refusal](err)
	if refused && p.hasLeftTimeline(ctx, *cfg, refusal.Answered) {
		return nil
	}
	return err
}

// savedAddresses returns the members' addresses in the newest saved catalog. It returns none if the
// catalog is unreadable, because a purge must work without the catalog or its key.
func (p *Plan) savedAddresses(ctx context.Context) (addresses []string) {
	view, err := p.reader.NewestCatalog(ctx)
	if err != nil {
		return nil
	}
	for _, n := range view.Topology.Nodes {
		if n.State != catalog.NodeRemoved {
			addresses = append(addresses, n.Addr)
		}
	}
	return addresses
}

// hasLeftTimeline reports whether the cluster of the given nodes has begun another timeline, or has
// stopped its backup. It asks one of those nodes that sees a leader of group 0. A node without a
// leader may be out of date, and the configured endpoints may belong to another cluster.
func (p *Plan) hasLeftTimeline(ctx context.Context, cfg client.Config, nodes preflight.Answers) bool {
	led := nodes.Filter(func(a preflight.Answer) bool { return a.Report != nil && a.Report.Led() })
	if len(led) == 0 {
		return false
	}
	cfg.Endpoints = []string{led[0].Address}
	c, err := client.Direct(cfg)
	if err != nil {
		return false
	}
	defer c.Close() // An error in closing does not affect the answer.

	ctx, cancel := context.WithTimeout(ctx, settingsTimeout)
	defer cancel()
	settings, err := c.BackupSettings(ctx)
	if err != nil {
		return false
	}
	return settings.IsZero() || cmp.Or(settings.Timeline, p.reader.Cluster().String()) != p.reader.Timeline()
}

// checkNoOtherWriter refuses the purge if another cluster is writing to the backup, or has excluded
// this cluster from it. A clone inherits the location of its original's backup, and a keyspace that
// the clone has deleted may still be in use in the original.
func (p *Plan) checkNoOtherWriter(ctx context.Context) error {
	var heartbeat ops.Heartbeat
	isOwn := func() (_ bool, err error) {
		if p.cluster.Client != nil {
			heartbeat, err = ops.ShowHeartbeat.Call(ctx, p.cluster, ops.BackupLocation{})
		}
		return heartbeat.IsOwn, err
	}
	if own, err := isOwn(); own || err != nil {
		return err
	}
	if heartbeat.IsExcluded {
		return ErrOtherCluster
	}
	if hasWriter, err := p.reader.HasWriter(ctx, isOwn); !hasWriter {
		return err
	}
	return ErrRunningCluster
}
