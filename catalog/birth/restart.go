package birth

import (
	"cmp"
	"crypto/x509"
	"errors"
	"maps"
	"strconv"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Given holds the configuration that a node was started with. At the cluster's first start, it
// describes the cluster to bootstrap (Plan). At later starts the same configuration is usually
// still there, but the catalog is what counts. Check and CheckList then refuse a configuration that
// contradicts the catalog. A zero field was not set and contradicts nothing.
type Given struct {
	Node                wire.NodeID
	Cluster, Advertise  string
	Groups, Replication int
	// Nodes lists the initial cluster. Bootstrap asks for a cluster of this node alone instead.
	Nodes     map[wire.NodeID]string
	Bootstrap bool
}

// Plan returns the cluster that g bootstraps. With Bootstrap, the only node's address is Advertise,
// or else listen.
func (g *Given) Plan(ca *x509.Certificate, listen string) *Plan {
	p := &Plan{
		Name:        g.Cluster,
		Authority:   ca,
		Nodes:       g.Nodes,
		Groups:      g.Groups,
		Replication: g.Replication,
	}
	if g.Bootstrap {
		p.Nodes = map[wire.NodeID]string{g.Node: cmp.Or(g.Advertise, listen)}
	}
	return p
}

// Check returns a *ContradictionError for each setting in which g disagrees with the node's
// catalog, joined. It returns ErrRemoved for a node that was removed and must not start.
func (g *Given) Check(view *catalog.View) error {
	var errs []error
	// compare records a contradiction if a setting is set, and its given value is not the one that
	// the catalog has. next is the advice to the operator.
	compare := func(isSet bool, setting, given, have, next string) {
		if isSet && given != have {
			errs = append(errs, &ContradictionError{
				Setting: setting,
				Given:   given,
				Have:    have,
				Next:    next,
			})
		}
	}
	self, _ := view.Topology.Find(view.Identity.NodeID)
	if self.State == catalog.NodeRemoved {
		return ErrRemoved
	}

	const fixed = "it cannot change after the cluster's first start: leave it out"
	compare(g.Node != wire.NoNode, "node-id", g.Node.String(), view.Identity.NodeID.String(),
		"this directory belongs to another node: correct the id, or choose another directory")
	compare(g.Cluster != "", "cluster", g.Cluster, view.Identity.ClusterName,
		"this directory belongs to another cluster: correct the name, or choose another directory")
	compare(g.Groups != 0, "groups", strconv.Itoa(g.Groups), strconv.FormatUint(view.Settings.Groups, 10), fixed)
	compare(
		// The replication can be changed while the cluster runs. Accept both its present value,
		// which this line tests, and its value at the first start, which is in view.Settings.
		g.Replication != 0 && uint64(g.Replication) != view.Replication(),
		"replication",
		strconv.Itoa(g.Replication),
		strconv.FormatUint(view.Settings.Replication, 10),
		fixed+"; to change the replication of a running cluster, use: flotilla cluster set replication N",
	)
	// If g.Nodes lists this node at the advertised address, the operator may be moving the node.
	// Given.Move checks that case.
	compare(g.Advertise != "" && g.Advertise != g.Nodes[self.ID], "advertise", g.Advertise, self.Addr,
		"the other nodes dial the registered address: start the node there again; if the nodes have moved, give each the new list as its initial cluster; "+
			"if its address was replaced while it was down, start it there once without advertise, and it learns the new one")
	return errors.Join(errs...)
}

// CheckList checks that the list of nodes in g is the one the cluster was bootstrapped with. A
// cluster's id is derived from its name, that list and its CA, so CheckList derives the id again
// and compares it. That fails once the CA has been replaced. So a list that equals the catalog's
// present nodes passes too.
func (g *Given) CheckList(view *catalog.View, ca *x509.Certificate, logs Logs) error {
	plan := Plan{Name: view.Identity.ClusterName, Authority: ca, Nodes: g.Nodes}
	setting := "initial-cluster"
	if g.Bootstrap {
		self, _ := view.Topology.Find(view.Identity.NodeID)
		setting = "bootstrap"
		plan.Nodes = map[wire.NodeID]string{self.ID: self.Addr}
	}
	if len(plan.Nodes) == 0 || plan.ClusterID() == view.Identity.ClusterID {
		return nil
	}

	have := map[wire.NodeID]string{}
	for _, n := range view.Topology.Nodes {
		have[n.ID] = n.Addr
	}
	if maps.Equal(have, plan.Nodes) {
		return nil
	}

	next := "the initial cluster cannot change the members after the first start: leave it out, or choose another directory for another cluster"
	// No log has a vote or an entry, so the cluster has never run, and its directory can go.
	if Untouched(logs) {
		next = "leave out the initial cluster; if the first list was wrong, remove this directory, which has no data yet, and start again with the right list"
	}

	return &ContradictionError{
		Setting: setting,
		Given:   ListText(plan.Nodes),
		Have:    ListText(have),
		Next:    next,
	}
}
