package bootstrap

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"flotilla/catalog"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

// listFile is the file in a data directory that holds the last list of addresses that the node has
// applied, in the form of ListText. With it, the node applies each list only once. Otherwise a list
// that stays in the node's configuration would undo later changes of address at each start.
const listFile = "addresses"

// Move is a change of the nodes' addresses. The operator asks for it by restarting each node with a
// new list of the cluster's nodes and their addresses. The catalog still has the old addresses at
// that point, and it can change only through group 0's log. So a move takes these steps on
// each node:
//
//   - Given.Move decides whether the list is a move at all.
//   - Addr has the node dial its peers at the addresses in the list, so that group 0 can form a
//     majority.
//   - Announce proposes the node's own new address to group 0.
//   - Remember records that the list was applied.
//
// A nil Move changes nothing.
type Move struct {
	dir string
	// nodes is the new list.
	nodes map[wire.NodeID]string
	// viewAtStart is the catalog as it was when the node started.
	viewAtStart *catalog.View
}

// Move returns the move that g.Nodes asks for, when the node restarts from the data directory dir.
// g is the operator's configuration: g.Nodes is the list of addresses, and g.Advertise, if set, is
// the address at which the other nodes are to dial this one. view is the node's stored catalog, and
// listen the address on which it listens.
//
// Move returns nil if there is no list, or the list was applied before. A list that is not a move
// must pass CheckList, which accepts the list from which the cluster was bootstrapped, and its
// present one. An error is a *catalog.ContradictionError, a *catalog.ConfigError, or comes from the
// file system.
func (g *Given) Move(view *catalog.View, ca *x509.Certificate, logs Logs, dir, listen string) (*Move, error) {
	if len(g.Nodes) == 0 {
		return nil, g.CheckList(view, ca, logs)
	}
	lastApplied, err := os.ReadFile(filepath.Join(dir, listFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	self, _ := view.Topology.Find(view.Identity.NodeID)
	listedAddr := g.Nodes[self.ID]
	plan := Plan{Name: view.Identity.ClusterName, Authority: ca, Nodes: g.Nodes}
	// Two kinds of list are not a move:
	//   - The list that was applied last.
	//   - The list from which the cluster was bootstrapped, which is often left in the
	//     configuration. The cluster's id was derived from that bootstrap list, so comparing ids
	//     recognizes it.
	//
	// There is one exception, backAtFirstAddr. The bootstrap list is a move back if another list
	// was applied in the meantime, and this node listens on or advertises its address from that
	// list again.
	backAtFirstAddr := len(lastApplied) > 0 && (listedAddr == listen || listedAddr == g.Advertise)
	alreadyApplied := string(lastApplied) == ListText(g.Nodes)
	if alreadyApplied || (plan.ClusterID() == view.Identity.ClusterID && !backAtFirstAddr) {
		return nil, g.checkAdvertiseUnchanged(view)
	}

	// A list that does not name exactly the cluster's nodes is not a move. Neither is any list if
	// the cluster has never run, so that its logs have no vote and no entry (Untouched). The
	// operator may then be correcting a mistake in the bootstrap list, and a move would keep the
	// cluster id that was derived from the mistake.
	if !listsExactlyMembers(g.Nodes, &view.Topology) || Untouched(logs) {
		return nil, errors.Join(g.CheckList(view, ca, logs), g.checkAdvertiseUnchanged(view))
	}
	if listedAddr != self.Addr {
		if err := g.checkNewAddr(&plan, self.ID, listen); err != nil {
			return nil, err
		}
	}
	return &Move{dir: dir, nodes: g.Nodes, viewAtStart: view}, nil
}

// checkAdvertiseUnchanged is the check for a start without a move. If the node advertises an
// address, that must be the one that the catalog has.
func (g *Given) checkAdvertiseUnchanged(view *catalog.View) error {
	onlyAdvertise := Given{Advertise: g.Advertise}
	return onlyAdvertise.Check(view)
}

// checkNewAddr checks that the other nodes can reach self at the new address that the list gives
// it.
func (g *Given) checkNewAddr(plan *Plan, self wire.NodeID, listen string) error {
	if err := plan.CheckSelf(self, g.Advertise); err != nil {
		return err
	}
	if g.Advertise == "" && Elsewhere(listen, g.Nodes[self]) {
		return &catalog.ConfigError{Text: fmt.Sprintf(
			"the list moves node %d to %s, but it listens on %s: listen there, or advertise that address",
			self, g.Nodes[self], listen,
		)}
	}
	return nil
}

// listsExactlyMembers reports whether list names every node of t and no unknown node. Removed nodes
// may be left out.
func listsExactlyMembers(list map[wire.NodeID]string, t *catalog.Topology) bool {
	named := 0
	for _, n := range t.Nodes {
		if _, listed := list[n.ID]; listed {
			named++
		} else if n.State != catalog.NodeRemoved {
			return false
		}
	}
	return named == len(list)
}

// Addr returns the address at which to dial n. n is the node's present entry in the catalog. The
// list's address is used as long as that entry has the same address as at this node's start. If the
// entry has changed since, it is newer than the list, and its address is used instead.
func (m *Move) Addr(n catalog.Node) string {
	if m == nil || m.nodes[n.ID] == "" {
		return n.Addr
	}
	if was, _ := m.viewAtStart.Topology.Find(n.ID); was.Addr != n.Addr {
		return n.Addr
	}
	return m.nodes[n.ID]
}

// Announce proposes this node's new address to group 0, and waits for a majority until ctx ends.
// Call it after Register, in which the cluster accepts or refuses this node's data directory. That
// order keeps a node with a refused directory from changing the address.
func (m *Move) Announce(ctx context.Context, meta Meta) error {
	if m == nil {
		return nil
	}
	was, _ := m.viewAtStart.Topology.Find(m.viewAtStart.Identity.NodeID)
	c := catalog.MoveNode{ID: was.ID, Addr: m.nodes[was.ID]}
	if c.Addr == was.Addr {
		return nil
	}
	result, err := proposeUntilDone(ctx, func(ctx context.Context) ([]byte, error) {
		return meta.ProposeMeta(ctx, c.Append(nil))
	})
	if result.Outcome.Refused() {
		return fmt.Errorf("move node %d to %s: %s", c.ID, c.Addr, result.Outcome)
	}
	return err
}

// Remember records that the list was applied.
func (m *Move) Remember() error {
	if m == nil {
		return nil
	}
	return fileutil.WriteAtomic(filepath.Join(m.dir, listFile), []byte(ListText(m.nodes)))
}
