package datadir

import (
	"cmp"
	"fmt"

	"flotilla/catalog"
	"flotilla/internal/host/replica/owner"
)

// A member must not found a second cluster when it starts without its data directory
// (internal/host/DESIGN.md#the-founding-mark). Its credentials often outlast the volume, so it
// notes beside them that it is a member. With another directory it may then join, but it stays
// undecided until it has.
//
// Credentials that are read-only, rebuilt or given as Config.TLS have no such note. The second
// cluster is then found only when it meets the first (refounded.go in package host).

// membership returns the node's note, and whether it has a place for one.
func (d *Dir) membership() (_ owner.Membership, hasPlace bool) {
	return owner.MembershipIn(cmp.Or(d.Config.CADir, d.Config.CertificateDir()), d.Config.NodeID), d.Config.TLS == nil
}

// NoteMembership writes the note. It is called before the node takes part in its cluster.
func (d *Dir) NoteMembership() {
	note, hasPlace := d.membership()
	if !hasPlace {
		return
	}
	// Only settings that could found a cluster need the note.
	if err := note.Store(d.Identity); err != nil && (d.Config.Bootstrap || len(d.Config.InitialCluster) > 0) {
		d.env.Logger.Info("this node cannot write the file beside its certificate that records its "+
			"membership", "error", err,
			"next", "give it --join in place of its initial cluster, "+
				"so that it cannot bootstrap a second cluster if it starts without its volume")
	}
}

// WasMemberElsewhere reports whether the node has been a member with another data directory.
func (d *Dir) WasMemberElsewhere() bool {
	note, hasPlace := d.membership()
	return hasPlace && note.IsOfAnother(d.Identity)
}

// SecondFounding is the refusal of a node for which WasMemberElsewhere holds.
func (d *Dir) SecondFounding() error {
	note, _ := d.membership()
	return &catalog.UnsafeError{
		What: fmt.Sprintf("node %d has been a member of a cluster, and would found a second, empty one", d.Config.NodeID),
		Next: fmt.Sprintf("mount its volume at %s, or correct that path; if its disk is lost, let it reach the other "+
			"members with --join, or restore the cluster; to found a new cluster on purpose, remove %s", d.Config.Dir, note),
	}
}

// refuseLoneSecondFounding refuses a first start that could only wait for ever, because the node
// must not found a cluster, and knows no other node that could admit it.
func (d *Dir) refuseLoneSecondFounding() error {
	if len(d.Config.Join) == 0 && len(d.Config.InitialCluster) <= 1 && d.WasMemberElsewhere() {
		return d.SecondFounding()
	}
	return nil
}
