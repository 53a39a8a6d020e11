package flotilla

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"

	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

// etcdPeersFile keeps the peers' addresses for etcd's clients over a restart.
//
// Each node sends its Config.EtcdAddr in its profile, when it connects to a peer. The transport
// keeps profiles only in memory, so without the file a restarted node would not know the address of
// a peer that is down. Host.etcdPeers is the content of the file at the start. If the file is lost,
// each peer sends its address again when it connects.
const etcdPeersFile = "etcd-peers"

// etcdPeer is an element of etcdPeersFile. Generation distinguishes the node from one with its id
// in an earlier cluster.
type etcdPeer struct {
	Node       NodeID          `json:"node"`
	Generation wire.Generation `json:"generation"`
	Addr       string          `json:"addr"`
}

// EtcdAddr returns the Config.EtcdAddr that a node last sent to this one, or "". If this node has
// such an address itself, it remembers the others over a restart.
func (h *Host) EtcdAddr(node NodeID) string { return h.etcdPeer(node).Addr }

// etcdPeer returns the address that node has sent since this process started. If it has sent
// nothing, the transport reports generation 0, and the entry from etcdPeersFile is used. That entry
// counts only if its generation, which identifies a data directory, is the one that the catalog has
// for the node.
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
