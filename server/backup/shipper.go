package backup

import (
	"context"
	"log/slog"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/part"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/ship"
	"flotilla/server/keyspaces"
)

// These are the defaults and the limits of two settings. Keep is the retention, which is how far
// back a restore can go. Every is the longest interval between two snapshots of a group that is not
// a keyspace. MaxKeep limits both.
const (
	DefaultKeep  = local.DefaultKeep
	DefaultEvery = local.DefaultEvery
	MinKeep      = local.MinKeep
	MinEvery     = local.MinEvery
	MaxKeep      = local.MaxKeep
)

// Shipper runs the continuous backup at one node. Every five seconds it uploads ("ships") the new
// commands of the keyspaces that the node leads. It does nothing while the cluster has no backup.
//
// A Shipper reads only committed commands, so a bucket that is slow or down delays no write. Its
// methods are safe for concurrent use.
type Shipper struct{ jobs ship.Shipper }

// Start returns a running Shipper for node. dir is the node's data directory, and log may be nil.
// Call it at every node, right after keyspaces.Node.Start.
func Start(node *keyspaces.Node, dir string, log *slog.Logger) *Shipper {
	return &Shipper{*ship.Start(node, dir, log)}
}

// Close ships the last changes if that is quick, and stops. Call it once, before the host closes.
func (s *Shipper) Close() { s.jobs.Close() }

// Abandon stops without shipping anything more, as a crash would.
func (s *Shipper) Abandon() { s.jobs.Abandon() }

// Part returns the backup's commands, findings and metrics, for Server.Add of package server.
func (s *Shipper) Part() part.Part {
	return part.Part{
		Handlers:   s.jobs.AllHandlers(),
		Findings:   s.Findings,
		Collectors: s.jobs.Reporter.Collectors(),
		Backup:     s,
	}
}

// Findings returns the warnings about the backup, for server.Config.Findings.
func (s *Shipper) Findings() []protocol.Finding { return s.jobs.Reporter.Findings() }

// Configure starts or changes the cluster's backup, or ends it if b is zero. It deletes no object.
// It fails with CodeBadRequest if the settings are invalid, and with CodeConflict if a node that is
// up cannot use the location. It refuses to end the backup, with CodeUnsafe, unless that contains
// every write that was acknowledged before the call.
func (s *Shipper) Configure(ctx context.Context, b catalog.Backup) error {
	return s.jobs.Configurer.Configure(ctx, b)
}

// ForceStop ends the backup even if acknowledged writes are missing from it.
func (s *Shipper) ForceStop(ctx context.Context) error { return s.jobs.Stopper.ForceStop(ctx) }

// Past reports which of the requested names are free in the cluster, but have data in the backup.
func (s *Shipper) Past(ctx context.Context, q ops.PastRequest) (ops.Pasts, error) {
	return s.jobs.Past.Past(ctx, q)
}

// Compare reports what the backup contains of groups that have lost their quorum, and which
// keyspaces exist only in the backup. It reads the backup at the location named, or the cluster's
// own if that is zero. It changes nothing, and needs no leader of group 0.
func (s *Shipper) Compare(
	ctx context.Context,
	named ops.BackupLocation,
	groups []ops.Remains,
) (ops.BackupComparison, error) {
	return s.jobs.Comparer.Compare(ctx, named, groups)
}

// PrepareRecovery must be called before a group is recovered from surviving replicas whose log ends
// at keptUpTo. If the backup may contain later writes, it begins a new timeline, and reports true.
func (s *Shipper) PrepareRecovery(
	ctx context.Context,
	named ops.BackupLocation,
	id wire.GroupID,
	keptUpTo wire.Index,
) (newTimeline bool, _ error) {
	return s.jobs.Recovery.PrepareRecovery(ctx, named, id, keptUpTo)
}

// IsOverdue reports whether a keyspace's backup is so far behind that status warns of it, and
// `flotilla backup verify` fails.
func IsOverdue(b *protocol.KeyspaceBackup) bool { return ship.IsOverdue(b) }
