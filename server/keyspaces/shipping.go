package keyspaces

import (
	"context"

	"flotilla"
	"flotilla/internal/format/stage"
)

// Shipper is the interface through which a node informs the continuous backup. The backup ships
// (uploads) each keyspace's commands to a bucket, and reads them from the Raft log. So the node
// tells the Shipper which commands are applied, and keeps them in the log until they are shipped.
// Package server/backup implements Shipper. Applied and Shipped must not block.
type Shipper interface {
	// Applied is called at each replica after each batch of commands. index is that of the last
	// command, and revision is the keyspace's revision after it.
	Applied(g flotilla.GroupID, index flotilla.Index, revision int64)
	// Shipped returns the index up to which the backup has the commands of g. The second result is
	// true if the backup will continue from that index, and so needs the log after it.
	Shipped(g flotilla.GroupID) (flotilla.Index, bool)
	// BackupLag says what the backup lacks of g. A deletion waits until that is nothing.
	BackupLag(ctx context.Context, g flotilla.GroupID) BackupLag
}

// awaitingBackupNotes tells a restore of name about the deleted keyspaces of that name whose last
// changes the backup lacks.
func (n *Node) awaitingBackupNotes(name string) (notes []string) {
	for g := range n.host.View().Live() {
		if g.FormerName == name && g.Stage() == stage.Deleting {
			notes = append(notes, "the backup may lack the last writes of the deleted "+name+
				", which the nodes keep as "+g.Name+" until they are uploaded")
		}
	}
	return notes
}

// SetShipper makes s the node's Shipper, which is told of all commands from now on. Call it once.
func (n *Node) SetShipper(s Shipper) { n.shipper.Store(&s) }

// LogNeededAfter returns the index after which the host must keep the log entries of g for the
// backup. needed is false if the backup needs none.
//
// Replicas begin to apply and shorten their logs during flotilla.Open, which is before SetShipper
// can be called. Until then, LogNeededAfter asks to keep the whole log of every group that a backup
// may need.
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

// notifyShipper tells the Shipper, if there is one, how far the replica has come. A panic in the
// Shipper is recovered, so that it cannot stop the keyspace.
func (m machine) notifyShipper() {
	defer m.node.guard.Recover(m.group, "telling the backup", nil)
	if s := m.node.shipper.Load(); s != nil {
		index, revision := m.Latest()
		(*s).Applied(m.group, index, revision)
	}
}
