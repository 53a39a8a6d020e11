package server

import (
	"context"
	"fmt"
	"math/bits"
	"sync"
	"time"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport"
	"flotilla/raft/wire"
)

// This file has a node's findings about the network between it and its peers. They travel as
// findings, and not as fields of protocol.Path, because every release passes on and shows a finding
// that it does not know, but refuses a longer record.

const (
	// lossCheck is the interval at which a lossWatch reads the paths.
	lossCheck = 2 * time.Second
	// minLossRises is how often the loss must have risen to count as lasting. A single outage makes
	// it rise at up to two readings, and once more when the transport forgets the time before it.
	minLossRises = 4
)

var checkLoss = phrase.Next("check_loss", "look for a full or faulty link between them, and for a rate limit on UDP")

// lossWatch tells a path that keeps losing packets from one that had a short outage. The share of
// lost packets stays high for up to a minute after both, but only in the first case does it keep
// rising between readings. It is safe for concurrent use.
type lossWatch struct {
	mu    sync.Mutex
	peers map[wire.NodeID]lossHistory
}

// lossHistory is what a lossWatch remembers of the path to one peer.
type lossHistory struct {
	last float64
	// rises has a bit for each of the last 32 readings, which is set if the loss was heavy and
	// higher than before.
	rises uint32
}

func (w *lossWatch) run(ctx context.Context, host *flotilla.Host) {
	for syncutil.Sleep(ctx, lossCheck) == nil {
		w.update(host.Stats().Transport.Paths)
	}
}

// update takes one reading. It forgets the peers that are not connected.
func (w *lossWatch) update(paths []quictransport.PathStats) {
	w.mu.Lock()
	defer w.mu.Unlock()
	peers := make(map[wire.NodeID]lossHistory, len(paths))
	for _, p := range paths {
		before := w.peers[p.Peer]
		now := lossHistory{last: p.Loss, rises: before.rises << 1}
		if p.HeavyLoss && p.Loss > before.last {
			now.rises |= 1
		}
		peers[p.Peer] = now
	}
	w.peers = peers
}

// findings reports those paths of the node self whose loss is heavy and lasts.
func (w *lossWatch) findings(self wire.NodeID, paths []quictransport.PathStats) (list []protocol.Finding) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, p := range paths {
		if !p.HeavyLoss || bits.OnesCount32(w.peers[p.Peer].rises) < minLossRises {
			continue
		}
		list = append(list, onPath(self, p.Peer, findings.PathLossy,
			phrase.Of("the network loses %.0f%% of the packets from node %d to node %d", 100*p.Loss, self, p.Peer),
			checkLoss))
	}
	return list
}

// brokenPathFindings reports the peers that run, but that the network keeps from connecting to the
// node self.
func brokenPathFindings(self wire.NodeID, broken []quictransport.BrokenPath) (list []protocol.Finding) {
	for _, p := range broken {
		switch p.Fault {
		case quictransport.PathOneWay:
			list = append(list, onPath(self, p.Peer, findings.PathOneWay,
				phrase.Of("packets from node %d do not reach node %d, but the other direction works", self, p.Peer),
				phrase.Next("open_direction",
					"both nodes run: check the firewalls and routes for UDP in that direction")))
		case quictransport.PathTooNarrow:
			// Both ends find this. With the lower id first, a survey lists it only once.
			a, b := min(self, p.Peer), max(self, p.Peer)
			list = append(list, onPath(a, b, findings.PathTooNarrow,
				phrase.Of("the network between nodes %d and %d carries only small packets", a, b),
				phrase.Next("raise_mtu",
					"raise the MTU of that path to at least 1,228 bytes for IPv4, or 1,248 for IPv6")))
		case quictransport.PathLossy:
			list = append(list, onPath(p.Peer, self, findings.PathLossy,
				phrase.Of("the network loses so many packets from node %d to node %d that they cannot stay connected", p.Peer, self),
				checkLoss))
		}
	}
	return list
}

// detourFindings reports the peers that the node self reaches only through a third node.
func detourFindings(self wire.NodeID, detours []quictransport.Detour) (list []protocol.Finding) {
	for _, d := range detours {
		// Both ends find this. With the lower id first, a survey lists it only once.
		a, b := min(self, d.Peer), max(self, d.Peer)
		f := onPath(a, b, findings.PathDetour,
			phrase.Of("the path between nodes %d and %d is broken, and node %d carries their traffic", a, b, d.Via),
			phrase.Next("check_network", fmt.Sprintf("check the network between them, and keep node %d running meanwhile", d.Via)))
		f.Facts.Subject = d.Via
		list = append(list, f)
	}
	return list
}

// checkCarriesNoDetour refuses the removal of a node through which two others reach each other. A
// removed node cannot return, so they would stay apart until the network is mended.
func (s *Server) checkCarriesNoDetour(id wire.NodeID) *wire.Error {
	if f, found := survey.DetourThrough(s.survey(), []wire.NodeID{id}); found {
		return &wire.Error{Code: wire.CodeUnsafe, Detail: f.Text + ": repair that path first"}
	}
	return nil
}

// onPath returns a finding about the network between two nodes.
func onPath(from, to wire.NodeID, kind *findings.Kind, text phrase.Phrase, next phrase.Step) protocol.Finding {
	f := emit.Finding(kind, text, next)
	f.From, f.To = from, to
	return f
}
