package keyspaces

import "flotilla"

// Shipper is the continuous backup, as a node's keyspaces see it. Package server/backup implements it. Its methods must not block.
type Shipper interface {
	// Applied is called after each batch of commands at each replica, with the last index and the revision after it.
	Applied(g flotilla.GroupID, index flotilla.Index, revision int64)
	// Shipped returns the index up to which the backup has the commands of g, if it goes on from there.
	Shipped(g flotilla.GroupID) (flotilla.Index, bool)
}

// SetShipper has s hear of all commands from now on. Call it once.
func (n *Node) SetShipper(s Shipper) { n.shipper.Store(&s) }

// LogNeededAfter lets the host keep the entries that the backup has yet to read. Replicas apply and shorten their logs from
// flotilla.Open on, so until there is a shipper to ask, all entries that a backup may need are kept.
func (n *Node) LogNeededAfter(g flotilla.GroupID) (flotilla.Index, bool) {
	if s := n.shipper.Load(); s != nil {
		return (*s).Shipped(g)
	}
	if !n.hosted.Load() {
		return 0, true
	}
	return 0, n.host.View().Backup().Series != 0 && n.host.View().NameOf(g) != ""
}

func (m machine) tellShipper() {
	if s := m.node.shipper.Load(); s != nil {
		index, revision := m.Latest()
		(*s).Applied(m.group, index, revision)
	}
}
