package link

import (
	"context"
	"slices"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/linkwire"
	"flotilla/quictransport/peerrpc"
	"flotilla/server/link/source"
)

// `flotilla keyspace follow` makes a keyspace that follows a source. The operator does not choose
// which node receives the command, and that node may lack the source's credentials or be behind a
// firewall. It then asks other nodes whether they reach the source (findNodeFor), and passes the
// command to the first that does.

var (
	// identifyService succeeds at a node that can reach and identify a source. followService has
	// that node carry out Follow, without passing the command on again.
	identifyService = peerrpc.NewService("link.identify", peerrpc.Record[linkwire.Source](&leaderCodec), peerrpc.Empty)
	followService   = peerrpc.NewService(
		"link.follow",
		peerrpc.Record[followRequest](&leaderCodec),
		peerrpc.Record[flotilla.Imported](&leaderCodec),
	)
)

type followRequest struct {
	Name    string
	Options Options
	// Tenant is the tenant that the operator has seen under the name, or 0.
	Tenant uint64 `record:",optional"`
}

// findNodeFor returns another node that should run the command for the source s, or 0. failure is
// the error that this node got from the source, or nil. Only missing credentials or a failed
// connection are worth a try elsewhere.
//
// A new copy has its first replica at the node that creates it. So a node that is not active, such
// as a draining one, is not asked, and passes the command on even if it reaches the source.
func (m *Manager) findNodeFor(ctx context.Context, s linkwire.Source, failure error) flotilla.NodeID {
	view, self := m.host.View(), m.host.NodeID()
	isActive := func(id flotilla.NodeID) bool {
		node, _ := view.Topology.Find(id)
		return node.State == catalog.NodeActive
	}
	kind := source.KindOf(failure)
	mayFailOnlyHere := kind == source.Credentials || kind == source.Unreachable
	takesNoCopy := failure == nil && !isActive(self)
	if !mayFailOnlyHere && !takesNoCopy {
		return 0
	}

	others := slices.DeleteFunc(m.host.Reached(), func(id flotilla.NodeID) bool { return id == self || !isActive(id) })
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	for a := range identifyService.Each(ctx, m.host, others[:min(len(others), maxOtherNodes)], s) {
		if a.Err == nil {
			return a.Node
		}
	}
	return 0
}

func (m *Manager) serveIdentify(ctx context.Context, _ flotilla.NodeID, s linkwire.Source) (peerrpc.None, error) {
	ctx, cancel := mergeContexts(ctx, m.ctx)
	defer cancel()
	_, err := m.identify(ctx, s)
	// A source without the keyspace default has answered too, and Follow may take another.
	if source.KindOf(err) == source.Replaced {
		err = nil
	}
	return peerrpc.None{}, err
}

func (m *Manager) serveFollow(ctx context.Context, _ flotilla.NodeID, q followRequest) (flotilla.Imported, error) {
	ctx, cancel := mergeContexts(ctx, m.ctx)
	defer cancel()
	seen := ops.Seen{Name: q.Name, Tenant: q.Tenant}
	// false forbids passing the command on again.
	return m.follow(ctx, q.Name, seen, q.Options, false)
}
