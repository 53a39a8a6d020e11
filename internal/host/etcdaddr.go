package host

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"

	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

// etcdPeersFile is the name of the file in which a node stores, for each peer, the address at which
// that peer serves etcd's clients.
//
// Each node sends its Config.EtcdAddr when it connects to a peer, in a description of itself that
// is called its profile. The transport keeps profiles only in memory. So without the file, a
// restarted node would not know the address of a peer that is down.
//
// loadEtcdPeers reads the file into Host.etcdPeers when the node starts, and keepEtcdPeers keeps
// the file up to date. If the file is lost, each peer sends its address again when it connects.
const etcdPeersFile = "etcd-peers"

// etcdPeer is one entry of etcdPeersFile. Generation identifies the node's data directory. It tells
// the node apart from an earlier one with the same id.
type etcdPeer struct {
	Node       NodeID          `json:"node"`
	Generation wire.Generation `json:"generation"`
	Addr       string          `json:"addr"`
}

// EtcdAddr returns the Config.EtcdAddr that node last sent to this one, or "".
func (h *Host) EtcdAddr(node NodeID) string { return h.etcdPeer(node).Addr }

// etcdPeer returns the address that node has sent since this process started. If it has sent
// nothing, the transport reports generation 0, and the entry from etcdPeersFile is used. That entry
// is used only if the catalog (h.meta) still has the same generation for the node.
func (h *Host) etcdPeer(node NodeID) etcdPeer {
	if profile, generation := h.transport.Profile(node); generation != 0 {
		return etcdPeer{Node: node, Generation: generation, Addr: profile.EtcdAddr}
	}
	for _, p := range h.etcdPeers {
		if p.Node == node && p.Generation == h.meta.generation(node) {
			return p
		}
	}
	return etcdPeer{}
}

// loadEtcdPeers reads etcdPeersFile, and treats a missing or damaged file as empty. It must run
// before the transport starts.
func (h *Host) loadEtcdPeers() {
	path := filepath.Join(h.cfg.Dir, etcdPeersFile)
	if b, err := os.ReadFile(path); err != nil || json.Unmarshal(b, &h.etcdPeers) != nil {
		h.etcdPeers = nil
	}
	h.peerConnected = make(chan struct{}, 1)
}

// keepEtcdPeers rewrites etcdPeersFile when a peer has sent a new address, until the node closes.
// h.peerConnected wakes it whenever a peer connects.
func (h *Host) keepEtcdPeers() {
	for stored := h.etcdPeers; ; {
		select {
		case <-h.peerConnected:
		case <-h.ctx.Done():
			return
		}

		var peers []etcdPeer
		for _, peer := range h.transport.Peers() {
			if p := h.etcdPeer(peer.ID); p.Addr != "" {
				peers = append(peers, p)
			}
		}
		if slices.Equal(peers, stored) {
			continue
		}

		b, _ := json.Marshal(peers) // numbers and strings always encode
		if err := fileutil.WriteAtomic(filepath.Join(h.cfg.Dir, etcdPeersFile), b); err != nil {
			h.log.Warn("the peers' addresses for etcd's clients were not stored", "error", err)
			continue
		}
		stored = peers
	}
}
