package node

import (
	"slices"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/util/phrase"
)

// findings returns the problems that concern the node as a whole, and none of its parts.
func (n *Node) findings() (list []protocol.Finding) {
	if n.keyspacesLackAPort() {
		list = append(list, emit.Finding(findings.NoEtcdPort,
			phrase.Words("no reachable node serves etcd's API, so no client can use a keyspace"),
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
			phrase.Next("check_reader", "check what reads its stderr; the node keeps serving, and counts the lines that it drops")))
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
	if n.etcd != nil || len(n.Host.View().Keyspaces()) == 0 {
		return false
	}
	hasPort := func(id flotilla.NodeID) bool { return n.Host.EtcdAddr(id) != "" }
	return !slices.ContainsFunc(n.Host.Reached(), hasPort)
}
