//go:build integration

package library_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/inside"
	"flotilla/internal/testutil/poll"
	"flotilla/raft/multiraft"
	"flotilla/snapshotstream"
)

// largeKeyspace is a keyspace on three nodes that has outgrown the copies of its state.
type largeKeyspace struct {
	*testCluster
	id    flotilla.GroupID
	stops map[flotilla.NodeID]func()
	keys  int
}

func withLargeKeyspace(t *testing.T, test func(*testing.T, *largeKeyspace)) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.SnapshotThreshold = 4 << 10 }
		k := &largeKeyspace{testCluster: c, stops: map[flotilla.NodeID]func(){}}
		for id := flotilla.NodeID(1); id <= 3; id++ {
			k.start(id)
			defer func() { k.stops[id]() }()
		}
		c.makeMetaLeader(1, 1, 2, 3)
		var err error
		k.id, err = c.hosts[1].Admin().CreateKeyspace(t.Context(), "a")
		check(t, err)
		k.writeManyKeys()
		test(t, k)
	})
}

func (k *largeKeyspace) start(id flotilla.NodeID) { k.stops[id] = k.openWithStore(id) }

// writeManyKeys writes enough for several snapshots.
func (k *largeKeyspace) writeManyKeys() {
	for range 80 {
		k.keys++
		put := string(etcdRequest(mvccwire.OpPut, fmt.Sprint("k", k.keys), fmt.Sprintf("value %-500d", k.keys)))
		eventually(k.t, "a put succeeds", func() bool {
			_, err := propose(k.hosts[2], k.id, put)
			return err == nil
		})
	}
}

// leaveBehind stops a node, and has the others drop entries that it lacks.
func (k *largeKeyspace) leaveBehind(id flotilla.NodeID) {
	k.stops[id]()
	time.Sleep(10 * time.Second) // until the leader keeps no entries for it
	k.writeManyKeys()
}

func (k *largeKeyspace) snapshotFiles(id flotilla.NodeID) []string {
	files, _ := filepath.Glob(filepath.Join(k.DirOf(id), "snap", k.id.String(), "*.snap"))
	return files
}

// hasOneReplica reports whether the keyspace has one member, and no other node has its file.
func (k *largeKeyspace) hasOneReplica() bool {
	g, _ := k.hosts[1].View().FindGroup(k.id)
	files, _ := filepath.Glob(filepath.Join(filepath.Dir(k.DirOf(1)), "*", flotilla.KeyspaceDir, "*.tree"))
	return len(g.Members.Members()) == 1 && len(files) == 1
}

// restartWithoutFile restarts nodes without the keyspace's file.
func (k *largeKeyspace) restartWithoutFile(ids ...flotilla.NodeID) {
	for _, id := range ids {
		k.stops[id]()
		check(k.t, os.Remove(filepath.Join(k.DirOf(id), flotilla.KeyspaceDir, k.id.String()+".tree")))
	}
	for _, id := range ids {
		k.start(id)
	}
}

// slowDownTransfers adds 8 MiB to the state, and gives the nodes that start from now on the lowest
// SnapshotRate.
func (k *largeKeyspace) slowDownTransfers() {
	for i := range 8 {
		_, err := propose(k.hosts[2], k.id, string(etcdRequest(
			mvccwire.OpPut, fmt.Sprint("padding", i), strings.Repeat("b", 1<<20),
		)))
		check(k.t, err)
	}
	g, _ := k.hosts[2].View().FindGroup(k.id)
	k.awaitAllKeys(g.Voters...)
	k.change = func(cfg *flotilla.Config) { cfg.SnapshotThreshold, cfg.SnapshotRate = 4<<10, 64<<10 }
}

// fetchSlowly has nodes 1 and 2 lose their files, and fetch the state from node 3 by transfers that
// take minutes.
func (k *largeKeyspace) fetchSlowly() {
	k.slowDownTransfers()
	k.stops[3]()
	k.start(3)
	k.restartWithoutFile(1, 2)
}

func (k *largeKeyspace) awaitAllKeys(ids ...flotilla.NodeID) {
	k.t.Helper()
	for _, id := range ids {
		eventually(k.t, fmt.Sprintf("node %d has every key", id), func() bool {
			s, here := k.hosts[id].Replica(k.id)
			got, _ := k.hosts[id].Group(k.id).QueryStale(k.t.Context(), etcdRequest(mvccwire.OpRange, "k", "l"))
			return here && s.Err == nil && bytes.Count(got, []byte("value ")) == k.keys
		})
	}
}

func (k *largeKeyspace) expectMembers(before catalog.Group) {
	k.t.Helper()
	if after, _ := k.hosts[2].View().FindGroup(k.id); after.Members.Index != before.Members.Index {
		k.t.Errorf("a replica was rebuilt: %+v", after.Members)
	}
}

func TestLargeKeyspaceIsNotCopied(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.leaveBehind(3)
		k.start(3)
		k.awaitAllKeys(1, 2, 3)
		if k.hosts[3].Stats().Engine.SnapshotsInstalled == 0 {
			t.Error("node 3 was far behind, but has caught up without a snapshot")
		}

		leader, _ := k.hosts[1].Replica(k.id)
		var file bytes.Buffer
		_, err := k.hosts[leader.Leader].Group(k.id).Export(t.Context(), &file)
		check(t, err)
		if n := bytes.Count(file.Bytes(), []byte("value ")); n != k.keys {
			t.Errorf("the export has %d of %d keys", n, k.keys)
		}

		_, err = snapshotstream.Verify(&file)
		check(t, err)
		k.writeManyKeys()
		eventually(t, "no node has a copy", func() bool {
			return len(slices.Concat(k.snapshotFiles(1), k.snapshotFiles(2), k.snapshotFiles(3))) == 0
		})

		_, err = k.hosts[1].Group(k.id).Snapshot(t.Context())
		check(t, err)
		if len(k.snapshotFiles(1)) != 1 {
			t.Errorf("a snapshot that was asked for has left %v", k.snapshotFiles(1))
		}
	})
}

func TestOneIntactReplicaRepairsTheOthers(t *testing.T) {
	for intact := flotilla.NodeID(1); intact <= 3; intact++ { // one of them leads
		t.Run(fmt.Sprint("node ", intact), func(t *testing.T) {
			withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
				k.awaitAllKeys(1, 2, 3)
				before, _ := k.hosts[1].View().FindGroup(k.id)
				k.restartWithoutFile(intact%3+1, (intact+1)%3+1)
				k.awaitAllKeys(1, 2, 3)
				k.writeManyKeys()
				k.awaitAllKeys(1, 2, 3)
				k.expectMembers(before)
			})
		})
	}
}

// Node 1 is asked first, but lacks entries that node 2 has dropped from its log.
func TestStateIsFetchedFromAReplicaThatHasEnough(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.leaveBehind(1)
		k.awaitAllKeys(2, 3)
		before, _ := k.hosts[2].View().FindGroup(k.id)
		k.stops[3]()
		k.restartWithoutFile(2)
		k.start(1)
		// of fake time: far more attempts than a replica with an intact majority gets
		time.Sleep(time.Minute)
		if s, _ := k.hosts[2].Replica(k.id); !errors.Is(s.Err, multiraft.ErrNoState) {
			t.Errorf("without a peer that has enough, the replica says: %v", s.Err)
		}

		stateless := func(node flotilla.NodeID) bool {
			r, _ := k.probes[node].Steward.Replica(k.id)
			return r.Stateless
		}
		if intact, lost := stateless(1), stateless(2); intact || !lost {
			t.Errorf("the steward takes the intact replica for stateless: %v; the other one: %v", intact, lost)
		}
		k.start(3)
		k.awaitAllKeys(1, 2, 3)
		k.expectMembers(before)
	})
}

func TestLastVoterKeepsACopy(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		check(t, inside.Admin(k.hosts[1]).SetKeyspace(t.Context(), "a", "replication", "1"))
		var last flotilla.NodeID
		eventually(t, "one voter is left, and has a copy", func() bool {
			g, _ := k.hosts[1].View().FindGroup(k.id)
			last = g.Members.Voters[0]
			return len(g.Members.Members()) == 1 && len(k.snapshotFiles(last)) > 0
		})
		k.writeManyKeys()
		k.restartWithoutFile(last)
		k.awaitAllKeys(last)
	})
}

// The attempts that failed while the only donor was down must not count against the first one that
// could succeed.
func TestIntactReplicaThatStartsLateRepairsTheOthers(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.awaitAllKeys(1, 2, 3)
		k.stops[1]()
		k.restartWithoutFile(2, 3)
		time.Sleep(time.Minute) // of fake time: both have used up their attempts by then
		k.start(1)
		time.Sleep(5 * time.Minute) // so that a replica which gives up late is seen too
		for id := flotilla.NodeID(2); id <= 3; id++ {
			if s, _ := k.hosts[id].Replica(k.id); s.Err != nil {
				t.Errorf("five minutes after the intact replica has started, node %d says: %v", id, s.Err)
			}
		}
	})
}

// One file has damage that no read has met. The intact replicas must not go before the one that
// stays has a copy.
func TestFewerVotersLoseNoKeyToOneCorruptFile(t *testing.T) {
	// The keyspace's leader is the one that stays. The corrupt file is at that node, and then at
	// each of the others.
	const stays = 1
	for corrupted := flotilla.NodeID(1); corrupted <= 3; corrupted++ {
		t.Run(fmt.Sprint("at node ", corrupted), func(t *testing.T) {
			withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
				k.awaitAllKeys(1, 2, 3)
				k.stops[corrupted]()
				corruptValue(t, filepath.Join(k.DirOf(corrupted), flotilla.KeyspaceDir, k.id.String()+".tree"))
				k.start(corrupted)
				// of fake time, until the restarted node is back in its groups
				time.Sleep(10 * time.Second)
				check(t, k.hosts[1].Admin().TransferLeader(t.Context(), k.id, stays))
				check(t, inside.Admin(k.hosts[1]).SetKeyspace(t.Context(), "a", "replication", "1"))
				// until the other replicas are gone, so that none can repair the last one
				poll.Every(time.Second).For(5*time.Minute).Wait(t.Context(), k.hasOneReplica)
				g, _ := k.hosts[1].View().FindGroup(k.id)
				got, err := k.hosts[g.Members.Voters[0]].Group(k.id).QueryStale(
					t.Context(), etcdRequest(mvccwire.OpRange, "k", "l"),
				)
				if n := bytes.Count(got, []byte("value ")); n != k.keys {
					left, _ := filepath.Glob(filepath.Join(filepath.Dir(k.DirOf(1)), "*", flotilla.KeyspaceDir, "*"))
					t.Errorf("voters %v have %d of %d keys: %v; the files that are left: %v",
						g.Members.Voters, n, k.keys, err, left)
				}
			})
		})
	}
}

// hookedWriter is a buffer that calls first before its first write.
type hookedWriter struct {
	got   bytes.Buffer
	first func()
}

func (w *hookedWriter) Write(p []byte) (int, error) {
	if first := w.first; first != nil {
		w.first = nil
		first()
	}
	return w.got.Write(p)
}

// The scrub sets a damaged snapshot aside while an export reads it.
func TestExportDoesNotBeginAgainAfterItHasWritten(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		defer c.openWithStore(1)()
		c.awaitReady(1)
		id, err := c.hosts[1].Admin().CreateKeyspace(t.Context(), "a")
		check(t, err)
		_, err = propose(c.hosts[1], id, string(etcdRequest(mvccwire.OpPut, "k", strings.Repeat("v", 1<<20))))
		check(t, err)
		w := &hookedWriter{first: func() {
			for _, file := range (&largeKeyspace{testCluster: c, id: id}).snapshotFiles(1) {
				damage(t, file, 900<<10, 1)
			}
			_, err := propose(c.hosts[1], id, string(etcdRequest(mvccwire.OpPut, "l", "v")))
			check(t, err)
			c.probes[1].ScrubPass(t.Context())
		}}
		if _, err := c.hosts[1].Group(id).Export(t.Context(), w); err != nil {
			return
		}
		if _, err := snapshotstream.Verify(&w.got); err != nil {
			t.Errorf("the export has succeeded, but its output is damaged: %v", err)
		}
	})
}

// Nothing that a node waits for can repair such a keyspace, and its other tenants must not lose the
// node over it.
func TestKeyspaceThatIsLostEverywhereBlocksNothing(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.awaitAllKeys(1, 2, 3)
		k.restartWithoutFile(1, 2, 3)
		// of fake time, until every node has failed to get the state from its peers
		time.Sleep(time.Minute)
		for id, h := range k.hosts {
			if s, _ := h.Replica(k.id); !errors.Is(s.Err, multiraft.ErrNoState) {
				t.Fatalf("the replica of node %d says: %v", id, s.Err)
			}
			if missing := h.Health().Rebuilding; len(missing) > 0 {
				t.Errorf("node %d is not ready because of groups %v", id, missing)
			}
		}
		check(t, k.hosts[1].Admin().DeleteKeyspace(t.Context(), "a"))
		eventually(t, "the node forgets that its fetch has failed", func() bool {
			return !k.probes[1].FetchFailed(k.id)
		})
	})
}

// The node that is down could serve its state, and the keyspace would then take writes again.
func TestKeyspaceThatMayYetBeRepairedIsDeletedOnlyByForce(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.awaitAllKeys(1, 2, 3)
		k.stops[3]()
		k.restartWithoutFile(1, 2)
		time.Sleep(time.Minute) // of fake time, until group 0 has a leader again
		err := k.hosts[1].Admin().DeleteKeyspace(t.Context(), "a")
		if err == nil || !strings.Contains(err.Error(), "--unsafe-force") {
			t.Errorf("the deletion ends with: %v", err)
		}
		k.start(3)
	})
}

// All nodes run, so the refusal must name another cause than a missing node.
func TestRefusedDeletionSaysThatAStateIsLost(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.leaveBehind(1)
		k.awaitAllKeys(2, 3)
		k.restartWithoutFile(2, 3)
		k.start(1)
		time.Sleep(time.Minute) // of fake time, until both have found that node 1 lacks too much
		err := k.hosts[1].Admin().DeleteKeyspace(t.Context(), "a")
		if flotilla.CodeOf(err) != flotilla.CodeUnsafe ||
			!strings.Contains(err.Error(), "a replica has lost its state") {
			t.Errorf("the deletion ends with: %v", err)
		}
	})
}

// Ready allows an operator to take the next node away, and that one may have the last intact copy.
func TestNodeIsUnreadyWhileItFetchesAState(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.fetchSlowly()
		// of fake time: the keyspace has long had no leader, and the transfer goes on
		time.Sleep(20 * time.Second)
		if s, _ := k.hosts[1].Replica(k.id); !errors.Is(s.Err, multiraft.ErrNoState) {
			t.Fatalf("the transfer is over too soon: %v", s.Err)
		}
		if !slices.Contains(k.hosts[1].Health().Rebuilding, k.id) {
			t.Error("node 1 is ready, though only node 3 has the keyspace")
		}
	})
}

// The node that has the only state wants to empty its disk. Two of the nodes that it asks have no
// replica from which they could tell. The others fetch the state only after a restart has cleared
// the damage, which was merely reported. Then the disk may go. With a log that is really damaged,
// they may have to wait for the operator (internal/host/replica/DESIGN.md#repair-from-peers).
func TestDiskWithTheLastStateIsKept(t *testing.T) {
	simulated(t, 5, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.SnapshotThreshold = 4 << 10 }
		k := &largeKeyspace{testCluster: c, stops: map[flotilla.NodeID]func(){}}
		for id := flotilla.NodeID(1); id <= 5; id++ {
			k.start(id)
			defer func() { k.stops[id]() }()
		}
		c.makeMetaLeader(1, 1, 2, 3, 4, 5)
		var err error
		k.id, err = c.hosts[1].Admin().CreateKeyspace(t.Context(), "a")
		check(t, err)
		k.writeManyKeys()
		k.slowDownTransfers()
		g, _ := c.hosts[1].View().FindGroup(k.id)
		donor, waiting := g.Voters[0], g.Voters[1:]
		k.stops[donor]()
		k.start(donor)
		k.restartWithoutFile(waiting...)
		time.Sleep(5 * time.Second) // of fake time, until group 0 has a leader again

		c.hosts[donor].ReportDamage(0, errors.New("a bad read"))
		time.Sleep(15 * time.Second) // the donor could empty its disk by now
		if s, _ := c.hosts[waiting[0]].Replica(k.id); !errors.Is(s.Err, multiraft.ErrNoState) {
			t.Fatalf("the transfer is over too soon: %v", s.Err)
		}
		if err := c.hosts[donor].Err(); err != nil {
			t.Fatalf("the donor has given up the only state: %v", err)
		}

		// A donor without group 0 may have missed an epoch, and its snapshots are refused then. The
		// restart ends the damage, and the limit on the rate too.
		c.change = nil
		for _, id := range g.Voters {
			k.stops[id]()
			k.start(id)
		}
		k.awaitAllKeys(g.Voters...)
		c.hosts[donor].ReportDamage(0, errors.New("another bad read"))
		wantFailure(t, c.hosts[donor], flotilla.ErrSuperseded)
	})
}

// A donor reads its whole state before it offers it. Meanwhile its node must not be taken away, and
// nobody should begin a restore.
func TestStateIsExpectedWhileTheDonorReadsIt(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.slowDownTransfers()
		k.stops[3]()
		k.restartWithoutFile(1, 2)
		time.Sleep(10 * time.Second) // of fake time, for failed attempts
		k.start(3)
		k.expectUnreadyBeforeTheTransfer()
	})
}

// expectUnreadyBeforeTheTransfer checks that node 1 is unready while node 3, which has just
// started, reads its large state. Health.Borrowing lists the groups for which a node is fetching
// the state from another.
func (k *largeKeyspace) expectUnreadyBeforeTheTransfer() {
	k.t.Helper()
	eventually(k.t, "node 1 expects a state transfer", func() bool { return len(k.hosts[1].Health().Borrowing) > 0 })
	time.Sleep(2 * time.Second) // of fake time, a quarter of what node 3 needs to read its state
	if len(k.hosts[1].Transfers()) > 0 {
		k.t.Fatal("the state was expected only when its transfer began")
	}
	health := k.hosts[1].Health()
	if !slices.Contains(health.Rebuilding, k.id) || !slices.Contains(health.Borrowing, k.id) {
		k.t.Errorf("node 1 does not say that it depends on node 3: %+v", health)
	}
}

func TestNodeStaysUnreadyIfTheDonorRestartsWhileItReads(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.fetchSlowly()
		// Wait for the request itself, which an election in group 0 can delay.
		k.expectUnreadyBeforeTheTransfer()
		k.stops[3]()
		k.start(3)
		poll.Every(50*time.Millisecond).For(time.Minute).Until(t, "node 1 gets a state", func() bool {
			if len(k.hosts[1].Transfers()) > 0 {
				return true
			}
			if health := k.hosts[1].Health(); !slices.Contains(health.Rebuilding, k.id) {
				t.Fatalf("node 1 is ready: %+v", health)
			}
			return false
		})
	})
}

// A replica that was found to differ has the state, and refuses to serve it until an operator
// has acted.
func TestRefusedTransfersKeepNoNodeUnreadyAndCostNoAttempts(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.slowDownTransfers()
		k.hosts[3].Handle("flotilla.lend", refuseToServe)
		k.restartWithoutFile(1, 2)
		// of fake time
		for began := time.Now(); time.Since(began) < 30*time.Second; time.Sleep(50 * time.Millisecond) {
			if len(k.hosts[1].Health().Borrowing) > 0 {
				t.Fatalf("node 1 expects a state after %v", time.Since(began))
			}
		}
		k.stops[3]()
		k.start(3)
		k.expectUnreadyBeforeTheTransfer()
	})
}

func refuseToServe(context.Context, flotilla.NodeID, []byte) ([]byte, error) {
	return nil, &flotilla.Error{Code: flotilla.CodeConflict}
}

// Node 2 has the state and refuses at once. The attempt is long only because node 3, which lacks
// the state, is slow to say so.
func TestSlowPeerDoesNotMakeARefusedStateExpected(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.awaitAllKeys(1, 2, 3)
		k.hosts[2].Handle("flotilla.lend", refuseToServe)
		k.restartWithoutFile(3)
		k.hosts[3].Handle(
			"flotilla.position",
			func(ctx context.Context, from flotilla.NodeID, request []byte) ([]byte, error) {
				select {
				case <-time.After(3 * time.Second):
				case <-ctx.Done():
				}
				return refuseToServe(ctx, from, request)
			},
		)
		k.restartWithoutFile(1)
		// of fake time
		for began := time.Now(); time.Since(began) < 10*time.Second; time.Sleep(50 * time.Millisecond) {
			if len(k.hosts[1].Health().Borrowing) > 0 {
				t.Fatalf("node 1 expects a state after %v", time.Since(began))
			}
		}
	})
}

// A peer that answers cannot necessarily serve the state. If the nodes stayed unready waiting for
// it, the other tenants would lose them.
func TestPeersThatLackTheStateKeepNoNodeUnready(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.leaveBehind(3)
		k.restartWithoutFile(1, 2)
		k.start(3)
		// of fake time
		for began := time.Now(); time.Since(began) < 20*time.Second; time.Sleep(50 * time.Millisecond) {
			if len(k.hosts[1].Health().Borrowing) > 0 {
				t.Fatalf("node 1 expects a state after %v", time.Since(began))
			}
		}
	})
}

// The broken attempt has taken a minute, which must not lengthen the backoff before the next.
func TestNodeIsUnreadyAfterABrokenTransfer(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.fetchSlowly()
		time.Sleep(time.Minute) // of fake time, into the middle of the transfers
		k.stops[3]()
		k.start(3)
		// of fake time: node 3 has long been able to serve the state again
		time.Sleep(30 * time.Second)
		for id := flotilla.NodeID(1); id <= 2; id++ {
			if s, _ := k.hosts[id].Replica(k.id); !errors.Is(s.Err, multiraft.ErrNoState) {
				t.Fatalf("the transfer to node %d is over too soon: %v", id, s.Err)
			}
			if !slices.Contains(k.hosts[id].Health().Rebuilding, k.id) {
				t.Errorf("node %d is ready, though only node 3 has the keyspace and could serve it", id)
			}
			if len(k.hosts[id].Transfers()) == 0 {
				t.Errorf("node %d has not asked again", id)
			}
		}
	})
}

// Each attempt has the donor read and send its state, at the expense of its other keyspaces.
func TestTransferThatKeepsFailingBacksOff(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.fetchSlowly()
		for range 3 {
			time.Sleep(30 * time.Second) // of fake time, far into an attempt
			k.stops[3]()
			k.start(3)
		}

		time.Sleep(40 * time.Second) // of fake time, longer than the last attempt took
		if len(k.hosts[1].Transfers()) > 0 {
			t.Error("the fourth attempt has followed the third without a pause")
		}

		health := k.hosts[1].Health()
		if !slices.Contains(health.Rebuilding, k.id) || !slices.Contains(health.Borrowing, k.id) {
			t.Errorf("in the pause, node 1 does not say that it depends on node 3: %+v", health)
		}

		// of fake time, for the rest of the backoff and far into the next attempt
		time.Sleep(90 * time.Second)
		if len(k.hosts[1].Transfers()) == 0 {
			t.Error("no attempt has followed the pause")
		}
	})
}

// The intact node offers its state again and again, and the others cannot store it. Waiting does
// not repair that.
func TestNodesThatCannotStoreAFetchedStateStayReady(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.awaitAllKeys(1, 2, 3)
		k.stops[3]()
		var log lockedText
		k.change = func(cfg *flotilla.Config) {
			cfg.SnapshotThreshold, cfg.Logger = 4<<10, slog.New(slog.NewTextHandler(&log, nil))
		}
		k.restartWithoutFile(1, 2)
		for id := flotilla.NodeID(1); id <= 2; id++ {
			recv := filepath.Join(k.DirOf(id), "recv")
			check(t, errors.Join(os.RemoveAll(recv), os.WriteFile(recv, nil, 0o600)))
		}

		k.start(3)
		time.Sleep(time.Minute) // of fake time, for many attempts
		eventually(t, "node 1 is ready, and expects no state", func() bool {
			s, _ := k.hosts[1].Replica(k.id)
			health := k.hosts[1].Health()
			return errors.Is(s.Err, multiraft.ErrNoState) && len(health.Rebuilding)+len(health.Borrowing) == 0
		})
		before := log.count("keyspace restore")
		time.Sleep(10 * time.Second) // of fake time, for further attempts
		if log.count("keyspace restore") > before || log.count("a peer has the state") == 0 {
			t.Error("the log advises a restore, though a peer has the state")
		}
	})
}

// A rolling restart must not go on to the donor at the moment it is back. But a donor that stays
// away must not keep the others unready.
func TestNodeIsUnreadyWhileItsDonorRestarts(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.fetchSlowly()
		time.Sleep(time.Minute) // of fake time, into the middle of the transfers
		k.stops[3]()
		time.Sleep(10 * time.Second) // of fake time, for several failed attempts
		health := k.hosts[1].Health()
		if !slices.Contains(health.Rebuilding, k.id) || !slices.Contains(health.Borrowing, k.id) {
			t.Errorf("node 1 has given up on its donor after 10 s: %+v", health)
		}
		time.Sleep(time.Minute) // of fake time
		if health := k.hosts[1].Health(); len(health.Rebuilding)+len(health.Borrowing) > 0 {
			t.Errorf("node 1 still waits for its donor: %+v", health)
		}
		k.start(3)
	})
}
