package node

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/link"
	"flotilla/internal/status/findings"
	"flotilla/internal/status/findings/emit"
	"flotilla/server/backup"
)

func (n *Node) linkAdmin() link.Admin {
	return link.Admin{Keyspaces: n.Keyspaces, Manager: n.Links}
}

// findings are those that the node's keyspaces, its etcd port and its certificate files add to
// its status.
func (n *Node) findings() []protocol.Finding {
	list := append(n.Keyspaces.Findings(), n.linkAdmin().Findings()...)
	if k := n.standby.Load(); k != nil {
		list = append(list, k.Findings()...)
	}
	if s := n.Shipper(); s != nil {
		list = append(list, s.Findings()...)
	}
	if s := n.Etcd(); s != nil {
		list = append(list, s.Findings()...)
	}
	if n.formerTrust.Load() != nil {
		list = append(list, n.trustReplaced())
	}

	for _, flag := range n.checksOff {
		list = append(list, emit.OnNode(n.Host.NodeID(), findings.ChecksOff,
			fmt.Sprintf("node %d runs with %s 0, so damage to its replicas may go unnoticed", n.Host.NodeID(), flag),
			"restart it without that setting"))
	}
	if n.logStalled != nil && n.logStalled() {
		list = append(list, emit.OnNode(n.Host.NodeID(), findings.LogStalled,
			fmt.Sprintf("the log of node %d is not being read", n.Host.NodeID()),
			"check what reads its stderr; the node goes on serving, and counts the lines that it drops"))
	}
	if n.reloadFailed.Load() {
		list = append(list, emit.OnNode(n.Host.NodeID(), findings.CertificateNotReloaded,
			fmt.Sprintf("node %d has refused its certificate files, and keeps the old certificate", n.Host.NodeID()),
			"its log says why; correct the files now, because it would not start with them"))
	}
	return list
}

func (n *Node) etcdPort() ops.Port {
	if s := n.Etcd(); s != nil {
		return s.Port()
	}
	return ops.Port{}
}

// browse serves the page's browser of keys. A node without an etcd port shows keys to nobody.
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
	return &flotilla.Error{Code: flotilla.CodeNoLeader, Detail: "the node is starting"}
}

func (n *Node) prepareRecovery(
	ctx context.Context,
	id flotilla.GroupID,
	keptUpTo flotilla.Index,
) (newHistory bool, _ error) {
	if s := n.Shipper(); s != nil {
		return s.PrepareRecovery(ctx, id, keptUpTo)
	}
	return false, &flotilla.Error{Code: flotilla.CodeNoLeader, Detail: "the node is starting"}
}

// backupRecovery passes the calls of the native server on to the shipper, which starts after it.
type backupRecovery struct{ node *Node }

func withShipper[T any](b backupRecovery, do func(*backup.Shipper) (T, error)) (zero T, _ error) {
	if s := b.node.Shipper(); s != nil {
		return do(s)
	}
	return zero, &flotilla.Error{Code: flotilla.CodeNoLeader, Detail: "the node is starting"}
}

func (b backupRecovery) Compare(ctx context.Context, groups []ops.Remains) (ops.BackupComparison, error) {
	return withShipper(b, func(s *backup.Shipper) (ops.BackupComparison, error) {
		return s.Compare(ctx, groups)
	})
}

func (b backupRecovery) Review(ctx context.Context, keyspace string) (ops.BackupReview, error) {
	return withShipper(b, func(s *backup.Shipper) (ops.BackupReview, error) {
		return s.Review(ctx, keyspace)
	})
}

func (b backupRecovery) Past(ctx context.Context, q ops.PastRequest) (ops.Pasts, error) {
	return withShipper(b, func(s *backup.Shipper) (ops.Pasts, error) { return s.Past(ctx, q) })
}

func (b backupRecovery) Settle(ctx context.Context, lives []string) error {
	_, err := withShipper(b, func(s *backup.Shipper) (ops.None, error) {
		return ops.None{}, s.Settle(ctx, lives)
	})
	return err
}

func (b backupRecovery) RestoreGroup(ctx context.Context, q ops.SavedGroup) (flotilla.GroupID, error) {
	return withShipper(b, func(s *backup.Shipper) (flotilla.GroupID, error) {
		return s.RestoreGroup(ctx, q)
	})
}
