package birth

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

// listFile in a data directory holds the last list of addresses that the node has applied, as
// ListText spells it. A list is applied once. Otherwise a list left in a service file would undo
// later changes of address at each start.
const listFile = "addresses"

// Move is a change of addresses that the operator asks for by restarting a node with a new list of
// the cluster's nodes. The list only tells this node where to dial (Addr). The catalog changes
// through group 0's log alone, where each node proposes its own new address (Announce). Remember
// then records that the list was applied. A nil Move changes nothing.
type Move struct {
	dir    string
	nodes  map[wire.NodeID]string
	before *catalog.View
}

// Move checks the list given at a restart from dir. It returns nil if there is no list, or the list
// was applied before. Errors: *ContradictionError, *ConfigError, the file system's.
func (g *Given) Move(view *catalog.View, ca *x509.Certificate, logs Logs, dir, listen string) (*Move, error) {
	if len(g.Nodes) == 0 {
		return nil, g.CheckList(view, ca, logs)
	}
	lastApplied, err := os.ReadFile(filepath.Join(dir, listFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	self, _ := view.Topology.Find(view.Identity.NodeID)
	listed := g.Nodes[self.ID]
	plan := Plan{Name: view.Identity.ClusterName, Authority: ca, Nodes: g.Nodes}
	// The list from which the cluster was bootstrapped, recognized by the cluster id that it
	// yields, is often left in the configuration. It counts as a move only if another list was
	// applied since, and this node is clearly back at its first address.
	backAtFirstAddr := len(lastApplied) > 0 && (listed == listen || listed == g.Advertise)
	if string(lastApplied) == ListText(g.Nodes) || plan.ClusterID() == view.Identity.ClusterID && !backAtFirstAddr {
		// There is no move, so an advertised address must be the registered one.
		return nil, (&Given{Advertise: g.Advertise}).Check(view)
	}

	// A list that does not name exactly the cluster's nodes is not a move. Neither is any list if
	// the cluster has never run: it may be the correction of a first list that gave the cluster a
	// wrong id.
	if !namesMembers(g.Nodes, &view.Topology) || Untouched(logs) {
		return nil, errors.Join(g.CheckList(view, ca, logs), (&Given{Advertise: g.Advertise}).Check(view))
	}
	// The list moves this node itself, so check that the others can reach it at the new address.
	if listed != self.Addr {
		if err := plan.CheckSelf(self.ID, g.Advertise); err != nil {
			return nil, err
		}
		if g.Advertise == "" && Elsewhere(listen, listed) {
			return nil, &ConfigError{Text: fmt.Sprintf(
				"the list moves node %d to %s, but it listens on %s: listen there, or advertise that address",
				self.ID,
				listed,
				listen,
			)}
		}
	}
	return &Move{dir: dir, nodes: g.Nodes, before: view}, nil
}

// namesMembers reports whether list names every node of t and no unknown node. Removed nodes may be
// left out.
func namesMembers(list map[wire.NodeID]string, t *catalog.Topology) bool {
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

// Addr returns where to dial n: at its address in the list, until its address in the catalog
// changes.
func (m *Move) Addr(n catalog.Node) string {
	if m == nil || m.nodes[n.ID] == "" {
		return n.Addr
	}
	if was, _ := m.before.Topology.Find(n.ID); was.Addr != n.Addr {
		return n.Addr
	}
	return m.nodes[n.ID]
}

// Announce has group 0 record this node's new address, and waits for a majority until ctx ends.
// Call it after Register, so that a directory which the cluster refuses moves nothing.
func (m *Move) Announce(ctx context.Context, meta Meta) error {
	if m == nil {
		return nil
	}
	was, _ := m.before.Topology.Find(m.before.Identity.NodeID)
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
