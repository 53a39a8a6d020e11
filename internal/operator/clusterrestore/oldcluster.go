package clusterrestore

import (
	"cmp"
	"context"
	"net"
	"path/filepath"
	"slices"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/preflight"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// checkOldCluster asks at the addresses of the old cluster's nodes whether that cluster is really
// lost. r is the plan, and id is the old cluster's.
//
// If the cluster answers, a restore that takes the address of one of its nodes is refused with a
// *preflight.Refusal, unless the loss is accepted. Any other restore may be a drill beside the real
// cluster, so it only gets a note, as a dry run does.
func (q *Request) checkOldCluster(ctx context.Context, r *Result, id wire.ClusterID) (notes []string, _ error) {
	old, err := q.clientOf(r)
	if old == nil {
		return nil, err
	}
	defer old.Close() // an error in closing does not affect the answers

	refusal := preflight.Check(ctx, old, preflight.Succession(id.String()))
	takesAddress := slices.ContainsFunc(r.Nodes, func(n catalog.Node) bool {
		return n.Addr == q.Node.Nodes[q.Node.NodeID]
	})
	switch {
	case refusal == nil:
		return nil, nil
	case ctx.Err() != nil, takesAddress && !q.AcceptLoss && !q.DryRun:
		return nil, refusal
	}
	return []string{"unless this is a drill, do not start the new cluster, because " + refusal.Error()}, nil
}

// clientOf returns a client for the nodes of the old cluster, which shows the new node's
// certificate. It returns nil if q gives no way to ask them.
func (q *Request) clientOf(r *Result) (*client.Client, error) {
	var addresses []string
	for _, n := range r.Nodes {
		if _, _, err := net.SplitHostPort(n.Addr); err == nil {
			addresses = append(addresses, n.Addr)
		}
	}
	certificate := q.certificate(cmp.Or(q.Node.Cluster, r.Cluster))
	if q.Socket == nil || certificate == nil || len(addresses) == 0 {
		return nil, nil
	}

	socket, err := q.Socket()
	if err != nil {
		return nil, err
	}
	return client.Direct(client.Config{
		Endpoints: addresses,
		TLS:       certificate.DialNode(protocol.ALPN, wire.NoNode),
		Conn:      socket,
	})
}

// certificate returns the new node's certificate, or nil if it has none yet. A dry run needs none,
// and the restore itself reports what is wrong with one.
func (q *Request) certificate(cluster string) *pki.Source {
	if q.Node.TLS != nil || (q.Node.TLSDir == "" && q.Node.Dir == "") {
		return q.Node.TLS
	}
	source, err := pki.OpenNode(cmp.Or(q.Node.TLSDir, filepath.Join(q.Node.Dir, "tls")), cluster, q.Node.NodeID)
	if err != nil {
		return nil
	}
	return source
}
