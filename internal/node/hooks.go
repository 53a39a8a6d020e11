package node

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/util/phrase"
	"flotilla/server/link"
)

// The methods in this file are hooks. Through them, the server for flotilla's own protocol (package
// server) reaches the node's other parts:
//   - Links returns the manager of the links through which keyspaces follow other clusters.
//   - standby keeps copies of another cluster's keyspaces.
//   - Shipper returns the part that uploads the backup.
//   - Etcd returns the server for etcd's API.
//
// That first server starts before these parts, so a part may still be nil when a hook is called.

// linkAdmin returns the administrative interface of the links. It holds the method Links rather
// than its result, so it can be made before their manager exists.
func (n *Node) linkAdmin() link.Admin {
	return link.Admin{Keyspaces: n.Keyspaces, Manager: n.Links}
}

// findings returns the problems that the node and its parts add to the node's status.
func (n *Node) findings() []protocol.Finding {
	list := slices.Concat(n.Keyspaces.Findings(), n.linkAdmin().Findings())
	if k := n.standby.Load(); k != nil {
		list = append(list, k.Findings()...)
	}
	if s := n.Shipper(); s != nil {
		list = append(list, s.Findings()...)
	}
	if s := n.Etcd(); s != nil {
		list = append(list, s.Findings()...)
	}
	if n.keyspacesLackAPort() {
		list = append(list, emit.Finding(findings.NoEtcdPort,
			phrase.Words("no node in reach serves etcd's API, so no client can use a keyspace"),
			phrase.Next("listen", "restart the nodes with --etcd-listen HOST:2379")))
	}
	// formerTrust is set if a reload of the certificates has replaced every trusted CA.
	if n.formerTrust.Load() != nil {
		list = append(list, n.trustReplaced())
	}

	// checksOff names the flags that the operator has set to 0, to switch off a check for damage.
	for _, flag := range n.checksOff {
		list = append(list, emit.OnNode(n.Host.NodeID(), findings.ChecksOff,
			phrase.Of("node %d runs with %s 0, so damage to its replicas may go unnoticed", n.Host.NodeID(), flag),
			phrase.Next("restart", "restart it without that setting")))
	}
	// This is about the node's log messages, and not about its Raft log.
	if n.logStalled != nil && n.logStalled() {
		list = append(list, emit.OnNode(n.Host.NodeID(), findings.LogStalled,
			phrase.Of("the log of node %d is not being read", n.Host.NodeID()),
			phrase.Next("check_reader", "check what reads its stderr; the node goes on serving, and counts the lines that it drops")))
	}
	if n.reloadFailed.Load() {
		list = append(list, emit.OnNode(n.Host.NodeID(), findings.CertificateNotReloaded,
			phrase.Of("node %d has refused its certificate files, and keeps the old certificate", n.Host.NodeID()),
			phrase.Next("correct_files", "its log says why; correct the files now, because it would not start with them")))
	}
	return list
}

// keyspacesLackAPort reports whether the cluster has keyspaces, and neither this node nor any peer
// that it reaches has an etcd port. A survey keeps that finding only if all its nodes agree.
func (n *Node) keyspacesLackAPort() bool {
	if n.hasEtcdPort || len(n.Host.View().Keyspaces()) == 0 {
		return false
	}
	hasPort := func(id flotilla.NodeID) bool { return n.Host.EtcdAddr(id) != "" }
	return !slices.ContainsFunc(n.Host.Reached(), hasPort)
}

// etcdPort describes the port on which the node serves etcd's API. It returns the zero Port if no
// such server runs.
func (n *Node) etcdPort() ops.Port {
	if s := n.Etcd(); s != nil {
		return s.Port()
	}
	return ops.Port{}
}

// browse serves the requests with which the status page browses a keyspace's keys. It passes them
// to the etcd server, and answers with an error if the node has none.
func (n *Node) browse(w http.ResponseWriter, r *http.Request) {
	if s := n.Etcd(); s != nil {
		s.Browse(w, r)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusNotFound)
	_ = json.NewEncoder(w).Encode(map[string]string{
		"message": "this node has no etcd port, so it shows no keys: ask one with --etcd-listen",
	})
}

func (n *Node) configureBackup(ctx context.Context, b catalog.Backup) error {
	if s := n.Shipper(); s != nil {
		return s.Configure(ctx, b)
	}
	return ops.ErrStarting
}

// prepareRecovery tells the backup that group id is about to be recovered from a lost quorum, with
// its log kept up to keptUpTo. newHistory says that the backup has begun a new life, so as not to
// mix the recovered state with a later one that is lost.
func (n *Node) prepareRecovery(
	ctx context.Context,
	id flotilla.GroupID,
	keptUpTo flotilla.Index,
) (newHistory bool, _ error) {
	if s := n.Shipper(); s != nil {
		return s.PrepareRecovery(ctx, id, keptUpTo)
	}
	return false, ops.ErrStarting
}

// parts returns the parts that have started, for the administrative operations. It always sets
// Starting. That tells an operation that a nil part has yet to start, rather than that this program
// does not have it.
func (n *Node) parts(seen ops.Seen) ops.Parts {
	parts := ops.Parts{Starting: true}
	if s := n.Shipper(); s != nil {
		parts.Backup = s
	}
	if n.Links() != nil {
		links := n.linkAdmin()
		links.Seen = seen
		parts.Links = links
	}
	if k := n.standby.Load(); k != nil {
		parts.Standby = k
	}
	return parts
}
