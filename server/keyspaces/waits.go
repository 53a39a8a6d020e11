package keyspaces

import (
	"slices"
	"time"

	"flotilla"
)

// waitsLifetime is how long a reading of the waits is used. Paths and disks change slowly.
const waitsLifetime = time.Second

// leewayCommits is by how many commits of the log a write may exceed the target time, besides its
// own commit. It also waits for the one that is under way, here or at a peer. A neighbour's write
// waits for those two as well, and hardly notices a delay that is short beside them. With less, the
// disk's time would close the window, and small batches would keep the processors saturated.
const leewayCommits = 2.5

// waits is an immutable reading of how long requests wait without using a processor. Fair shares
// do not count that time (fair.Lane.Wait).
type waits struct {
	readAt time.Time
	// roundTrips has this node, with 0, and the peers that are connected.
	roundTrips map[flotilla.NodeID]time.Duration
	disk       time.Duration
}

// waitsOf returns how long a request to keyspace id waits for peers, and a write also for the disk.
func (n *Node) waitsOf(id flotilla.GroupID) (peers, disk time.Duration) {
	w := n.waits.Load()
	if w == nil || time.Since(w.readAt) > waitsLifetime {
		w = readWaits(n.host)
		n.waits.Store(w)
	}
	entry, _ := n.host.View().PeekGroup(id)
	replica, _ := n.host.Replica(id)
	return w.forPeers(entry.Members.Voters, replica.Leader), w.disk
}

func readWaits(host *flotilla.Host) *waits {
	stats := host.Stats()
	w := &waits{
		readAt:     time.Now(),
		roundTrips: map[flotilla.NodeID]time.Duration{host.NodeID(): 0},
		disk:       stats.Engine.UsualCommitTime,
	}
	for _, path := range stats.Transport.Paths {
		w.roundTrips[path.Peer] = path.Shortest
	}
	return w
}

// forPeers estimates a request's wait as the way to the leader, if that is known, and then to a
// majority. This node knows only its own paths, which stand in for the leader's.
func (w *waits) forPeers(voters []flotilla.NodeID, leader flotilla.NodeID) time.Duration {
	var reachable []time.Duration
	for _, voter := range voters {
		if roundTrip, connected := w.roundTrips[voter]; connected {
			reachable = append(reachable, roundTrip)
		}
	}
	slices.Sort(reachable)

	wait := w.roundTrips[leader]
	if majority := len(voters)/2 + 1; len(reachable) >= majority {
		wait += reachable[majority-1]
	}
	return wait
}
