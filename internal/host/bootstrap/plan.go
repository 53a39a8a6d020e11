// Package bootstrap bootstraps a cluster. It computes the initial state: the id, the placement of
// groups and the routing. Each node writes that state on its own, so the same Plan gives the same
// bytes everywhere (internal/host/DESIGN.md#the-clusters-id). The package also checks restarts,
// registers a node, and marks a directory that must rejoin.
//
//	nodes := map[wire.NodeID]string{1: "a:7400"}
//	plan := bootstrap.Plan{Name: "flotilla", Nodes: nodes, Groups: 4, Replication: 3, Authority: ca}
//	err := catalog.Bootstrap(plan.Of(1))
package bootstrap

import (
	"bytes"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// metaVoters bounds the voters of group 0. Five survive two failures, and more would only slow the
// group down.
const metaVoters = 5

// Plan describes the cluster to bootstrap. All initial nodes must use the same Plan.
type Plan struct {
	// Name is the cluster's name, as in the certificates. Authority is the CA that signed them.
	Name      string
	Authority *x509.Certificate
	// Nodes are the first members and their addresses.
	Nodes map[wire.NodeID]string
	// Groups is the number of data groups. Replication is the number of voters of each. If there
	// are fewer nodes than that, every node is a voter.
	Groups, Replication int
}

// Of returns the initial catalog of node self. Only the Identity differs between nodes; its
// Generation is random.
func (p *Plan) Of(self wire.NodeID) catalog.Birth {
	b := catalog.Birth{
		Identity: catalog.Identity{
			ClusterID:   p.ClusterID(),
			ClusterName: p.Name,
			NodeID:      self,
			Generation:  NewGeneration(),
		},
		Settings: catalog.Settings{Groups: uint64(p.Groups), Replication: uint64(p.Replication)},
		Topology: catalog.Topology{Version: 1},
		Groups:   p.initialGroups(),
		Routing:  catalog.Routing{Version: 1},
	}
	b.Topology.Nodes = p.initialNodes()
	// Each key of package kv belongs to a shard. Assign the shards round robin to the data groups,
	// whose ids begin at 1.
	for s := range b.Routing.Shards {
		b.Routing.Shards[s] = wire.GroupID(1 + s%p.Groups)
	}
	return b
}

// initialNodes returns the nodes of the initial topology. They are in the state NodeListed until
// each starts for the first time and registers.
func (p *Plan) initialNodes() (nodes []catalog.Node) {
	for _, id := range p.ids() {
		nodes = append(nodes, catalog.Node{ID: id, Addr: p.Nodes[id], State: catalog.NodeListed})
	}
	return nodes
}

func (p *Plan) ids() []wire.NodeID { return slices.Sorted(maps.Keys(p.Nodes)) }

// ListText returns the canonical text of a list of nodes: 1=host:port,2=host:port, sorted by id.
func ListText(nodes map[wire.NodeID]string) string {
	var parts []string
	for _, id := range slices.Sorted(maps.Keys(nodes)) {
		parts = append(parts, fmt.Sprintf("%d=%s", id, nodes[id]))
	}
	return strings.Join(parts, ",")
}

// ClusterID derives the cluster's id from its name, its list of nodes and its CA. Nodes that differ
// in any of these refuse each other at the handshake.
func (p *Plan) ClusterID() wire.ClusterID {
	return p.hashClusterID([]byte("flotilla-cluster"))
}

// hashClusterID computes a cluster id as a hash. It covers the byte strings in kind, which tell a
// new cluster from a restored one (see Refounding.ClusterID), and then the plan's name, nodes and
// CA.
func (p *Plan) hashClusterID(kind ...[]byte) wire.ClusterID {
	h := sha256.New()
	for _, part := range append(kind, []byte(p.Name), []byte(ListText(p.Nodes)), p.Authority.RawSubjectPublicKeyInfo) {
		// Write each part's length, so that "ab", "c" hashes differently from "a", "bc".
		h.Write(binary.BigEndian.AppendUint64(nil, uint64(len(part))))
		h.Write(part)
	}
	return wire.ClusterID(h.Sum(nil)[:16])
}

// AuthorityOf returns the CA that signed the certificate in c. c.CAs may hold other CAs too.
func AuthorityOf(c *pki.Credentials) *x509.Certificate {
	leaf := c.Certificate.Leaf
	i := slices.IndexFunc(c.CAs, func(ca *x509.Certificate) bool {
		return bytes.Equal(ca.RawSubject, leaf.RawIssuer) && leaf.CheckSignatureFrom(ca) == nil
	})
	// Fall back on the first CA if none has signed the certificate directly.
	return c.CAs[max(i, 0)]
}

// ResetKey derives the key for QUIC's stateless resets from the node's private key. With such a
// reset, a restarted process tells its peers that their old connections are gone. For that, the
// reset key must be secret, and the same at each start.
func ResetKey(c *pki.Credentials) ([32]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(c.Certificate.PrivateKey)
	if err != nil {
		return [32]byte{}, fmt.Errorf("derive reset key: %w", err)
	}
	mac := hmac.New(sha256.New, der)
	mac.Write([]byte("flotilla stateless reset"))
	return [32]byte(mac.Sum(nil)), nil
}

// initialGroups returns the initial groups. Group 0 is on every node, with the lowest ids as voters
// and the others as learners. Each data group is on Replication nodes, round robin. Founded makes
// those nodes the group's initial members.
func (p *Plan) initialGroups() []catalog.Group {
	out := []catalog.Group{p.initialGroup0()}
	for g := range p.Groups {
		out = append(out, catalog.Group{ID: wire.GroupID(g + 1), Voters: p.voters(g)}.Founded())
	}
	return out
}

// initialGroup0 returns the initial group 0.
func (p *Plan) initialGroup0() catalog.Group {
	nodes := p.ids()
	voters := min(len(nodes), metaVoters)
	return catalog.Group{
		ID:       wire.MetadataGroup,
		Voters:   nodes[:voters:voters],
		Learners: nodes[voters:],
	}.Founded()
}

// voters returns Replication nodes, or all nodes if there are fewer. It starts at position n in the
// sorted list of nodes, and wraps around. With nodes 1 to 4 and a Replication of 3, voters(2) is 1,
// 3 and 4.
func (p *Plan) voters(n int) []wire.NodeID {
	nodes := p.ids()
	var members []wire.NodeID
	for i := range min(p.Replication, len(nodes)) {
		members = append(members, nodes[(n+i)%len(nodes)])
	}
	slices.Sort(members)
	return members
}

// NewGeneration returns a random identity for a data directory. It never returns 0, which means
// unknown.
func NewGeneration() wire.Generation {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails
	// The shift keeps the number within 63 bits, and the low bit keeps it from being 0.
	return wire.Generation(binary.BigEndian.Uint64(b[:])>>1 | 1)
}
