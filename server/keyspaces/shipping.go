package keyspaces

import (
	"context"

	"flotilla"
	"flotilla/internal/node/hooks"
)

// Shipper is the continuous backup, as a node's keyspaces see it. It ships (uploads) each
// keyspace's commands to a bucket. The node tells it of the commands that are applied, and keeps
// them in the Raft log until they are shipped. Package server/backup implements it. Its methods
// must not block.
type Shipper interface {
	// Applied is called after each batch of commands at each replica, with the last index and the
	// revision after it.
	Applied(g flotilla.GroupID, index flotilla.Index, revision int64)
	// Shipped returns the index up to which the backup has the commands of g, and whether the
	// backup will continue from there.
	Shipped(g flotilla.GroupID) (flotilla.Index, bool)
}

// deletionShipper is a Shipper that also ships the last commands of a keyspace that is deleted. It
// is a separate interface because Shipper is public, and new methods would break its
// implementations.
type deletionShipper interface {
	hooks.Deletion
	// Commands is called after Applied, with the batch, or with nil after a snapshot. It must not
	// block, and must copy what it keeps.
	Commands(g flotilla.GroupID, batch []flotilla.Command)
}

func (n *Node) deletionShipper() (shipper deletionShipper) {
	if s := n.shipper.Load(); s != nil {
		shipper, _ = (*s).(deletionShipper)
	}
	return shipper
}

// BeforeDelete lets the backup ship the last commands of a keyspace that is about to be deleted.
// The host calls it, and an error refuses the deletion.
func (n *Node) BeforeDelete(ctx context.Context, g flotilla.GroupID) error {
	if s := n.deletionShipper(); s != nil {
		return s.BeforeDelete(ctx, g)
	}
	return nil
}

// SetShipper has s notified of all commands from now on. Call it once.
func (n *Node) SetShipper(s Shipper) { n.shipper.Store(&s) }

// LogNeededAfter returns the index after which the host must keep the log entries of g for the
// backup, and whether the backup needs any. Replicas apply and shorten their logs from
// flotilla.Open on, so until there is a shipper to ask, all entries that a backup may need
// are kept.
func (n *Node) LogNeededAfter(g flotilla.GroupID) (_ flotilla.Index, needed bool) {
	needed = true // the result if the code below panics
	defer n.guard.Recover(g, "asking the backup", nil)
	if s := n.shipper.Load(); s != nil {
		return (*s).Shipped(g)
	}
	// The node has not been started, so it cannot tell yet whether the cluster has a backup.
	if !n.hasHost.Load() {
		return 0, true
	}
	// There is no shipper yet. Keep the log if the cluster has a backup (Series is not 0), and g is
	// a keyspace.
	return 0, n.host.View().Backup().Series != 0 && n.host.View().NameOf(g) != ""
}

func (m machine) notifyShipper(batch []flotilla.Command) {
	defer m.node.guard.Recover(m.group, "telling the backup", nil)
	if s := m.node.shipper.Load(); s != nil {
		index, revision := m.Latest()
		(*s).Applied(m.group, index, revision)
	}
	if s := m.node.deletionShipper(); s != nil {
		s.Commands(m.group, batch)
	}
}
