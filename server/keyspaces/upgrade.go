package keyspaces

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"flotilla"
	"flotilla/catalog"
)

const (
	// exactService answers an empty request with the programs that are known to apply mvccwire.Exact, one on each line.
	exactService = "keyspace.exact"
	// upgradeAskEvery is how often nodes that may run version 0.2 are asked, and upgradePatience how long one may take to answer.
	upgradeAskEvery = time.Second
	upgradePatience = 250 * time.Millisecond
)

// upgrade finds out whether every node of the cluster applies the mark of mvccwire.Exact. Nodes without a replica count too, because
// one may get a replica and apply the log. A node shows it by having the service. The nodes pass on what they know, so a node that
// is down holds nothing back once a running one has heard from it.
type upgrade struct {
	node *Node

	mu    sync.Mutex
	known map[string]bool // by programOf

	asking sync.Mutex // held during a round of questions
	asked  time.Time
}

// programOf names the program that a node runs. The name changes with the node's data directory or version.
func programOf(n catalog.Node) string { return fmt.Sprint(n.ID, "/", n.Generation, "/", n.Version) }

func (u *upgrade) start(n *Node) {
	u.node, u.known = n, map[string]bool{}
	n.host.Handle(exactService, u.serve)
	n.every(upgradeAskEvery, func() { u.complete() })
}

func (u *upgrade) serve(context.Context, flotilla.NodeID, []byte) ([]byte, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, n := range u.node.host.View().Topology.Nodes {
		if n.ID == u.node.host.NodeID() {
			u.known[programOf(n)] = true
		}
	}
	return []byte(strings.Join(slices.Collect(maps.Keys(u.known)), "\n")), nil
}

// complete reports whether all nodes are known to apply the mark. If not, it asks them first, unless it has just done so.
func (u *upgrade) complete() bool {
	if u.allKnown() {
		return true
	}
	u.asking.Lock()
	defer u.asking.Unlock()
	if time.Since(u.asked) >= upgradeAskEvery {
		u.asked = time.Now()
		u.askAll()
	}
	return u.allKnown()
}

func (u *upgrade) allKnown() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	nodes := u.node.host.View().Topology.Nodes
	return len(nodes) > 0 && !slices.ContainsFunc(nodes, func(n catalog.Node) bool { return n.State != catalog.NodeRemoved && !u.known[programOf(n)] })
}

func (u *upgrade) askAll() {
	ctx, cancel := context.WithTimeout(u.node.life, upgradePatience)
	defer cancel()
	var calls sync.WaitGroup
	for _, n := range u.node.host.View().Topology.Nodes {
		if n.State == catalog.NodeRemoved {
			continue
		}
		calls.Go(func() {
			reply, _ := u.node.host.Call(ctx, n.ID, exactService, nil) // a node that fails to answer stays unknown
			u.mu.Lock()
			defer u.mu.Unlock()
			for program := range strings.FieldsSeq(string(reply)) {
				u.known[program] = true
			}
		})
	}
	calls.Wait()
}
