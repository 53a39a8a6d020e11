package bootstrap

import (
	"cmp"
	"crypto/x509"
	"errors"
	"maps"
	"strconv"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Given holds the configuration that a node was started with. A zero field was not set.
//
// At the cluster's first start, it describes the cluster to bootstrap, which Plan returns. At later
// starts the same configuration is usually still there, but the node's stored catalog decides.
// Check and CheckList then refuse a configuration that contradicts the catalog. A field that was
// not set contradicts nothing.
type Given struct {
	Node wire.NodeID
	// Cluster is the cluster's name. Advertise is the address at which the other nodes dial
	// this one.
	Cluster, Advertise string
	// Groups is the number of data groups to begin with, and Replication the number of voters
	// of each.
	Groups, Replication int
	// Nodes is the initial cluster: the address of each node with which the cluster begins.
	Nodes map[wire.NodeID]string
	// Bootstrap is the alternative to Nodes. It asks for a new cluster of this node alone.
	Bootstrap bool
}

// Plan returns the description of the cluster that g bootstraps. If g.Bootstrap is set, the only
// node's address is g.Advertise, or listen if that is empty.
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

// Check compares g with view, the node's catalog. It returns a *catalog.ContradictionError for each
// setting in which they disagree, combined with errors.Join. It returns ErrRemoved for a node that
// was removed and must not start.
func (g *Given) Check(view *catalog.View) error {
	var errs []error
	// compare records a contradiction if a setting is set, and its given value is not the one that
	// the catalog has. next is the advice to the operator.
	compare := func(isSet bool, setting, given, have, next string) {
		if isSet && given != have {
			errs = append(errs, &catalog.ContradictionError{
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
		// The replication can be changed while the cluster runs, so two values are accepted. This
		// first argument lets the present value pass. compare itself lets the value of the first
		// start pass, which is in view.Settings.
		g.Replication != 0 && uint64(g.Replication) != view.Replication(),
		"replication",
		strconv.Itoa(g.Replication),
		strconv.FormatUint(view.Settings.Replication, 10),
		fixed+"; to change the replication of a running cluster, use: flotilla cluster set replication N",
	)
	// If g.Nodes lists this node at the advertised address, the operator may be giving the nodes
	// new addresses. Given.Move checks that case, so it is skipped here.
	compare(g.Advertise != "" && g.Advertise != g.Nodes[self.ID], "advertise", g.Advertise, self.Addr,
		"the other nodes dial the registered address: start the node there again; if the nodes have moved, give each the new list as its initial cluster; "+
			"if its address was replaced while it was down, start it there once without advertise, and it learns the new one")
	return errors.Join(errs...)
}

// CheckList checks that the list of nodes in g is the one the cluster was bootstrapped with. A
// cluster's id is derived from its name, that list and its CA, so CheckList derives the id again
// and compares it. Once the CA has been replaced, even the right list gives another id. So a list
// that equals the catalog's present nodes passes too. logs, the node's Raft logs, only decide which
// advice the error gives.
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
	// If no log has a vote or an entry, the cluster has never run, and the operator may safely
	// start again.
	if Untouched(logs) {
		next = "leave out the initial cluster; if the first list was wrong, start again with the right list and --start-empty ID:LABEL, since this directory has no data yet"
	}

	return &catalog.ContradictionError{
		Setting: setting,
		Given:   ListText(plan.Nodes),
		Have:    ListText(have),
		Next:    next,
	}
}
