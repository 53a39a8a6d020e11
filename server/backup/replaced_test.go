//go:build integration

package backup_test

import (
	"bytes"
	"context"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/host/cluster/clocks"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/ship"
)

// These tests are of keyspaces that a restore replaces. They are here because this package has
// whole nodes on a simulated clock.

// replace has node s restore a keyspace to the state that group from has there.
func (c *cluster) replace(s *ship.Shipper, name string, from flotilla.GroupID) flotilla.Imported {
	c.t.Helper()
	var saved bytes.Buffer
	check(c.t, s.Keyspaces.Store().Lookup(from).WriteState(&saved))
	made, err := s.Host.Admin().RestoreKeyspace(
		c.t.Context(),
		name,
		&saved,
		flotilla.RestoreOptions{State: true, Replace: true},
	)
	check(c.t, err)
	return made
}

// write proposes a command at node s, and returns the keyspace's refusal too.
func (c *cluster) write(s *ship.Shipper, g flotilla.GroupID, command []byte) error {
	ctx, cancel := context.WithTimeout(c.t.Context(), 10*time.Second)
	defer cancel()
	result, err := s.Keyspaces.Propose(ctx, s.Host.Group(g), command)
	if err == nil {
		_, err = mvccwire.ReadAnswer(result.Value)
	}
	return err
}

// The order is from a recovery that has planned while the replaced keyspace had no quorum.
func TestLateOrderDiscardsNoReplacedKeyspaceThatHasAQuorum(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		old, s := c.create("a"), c.nodes[1]
		c.apply(old, put("k", "saved", 0))
		c.replace(s, "a", old)
		replica, _ := s.Host.Replica(old)
		planned := ops.LostState{Named: true, Group: old, LastTerm: replica.Term}

		operator := c.dial(1)
		defer operator.Close()
		_, err := ops.DiscardLost.Call(t.Context(), operator, planned)
		if err == nil || !strings.Contains(err.Error(), "it has a quorum") {
			t.Errorf("the order gives %v", err)
		}
		if s.Host.View().NameOf(old) == "" {
			t.Error("the replaced keyspace is gone")
		}
	})
}

func TestNodeThatMissesARestoreAcknowledgesNoWrite(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		old, s, stale := c.create("a"), c.nodes[1], c.nodes[3]
		c.apply(old, put("k", "saved", 0))
		c.lead(0, 1)
		c.lead(old, 3)
		c.wait(time.Second)
		c.Cut(1, 3) // the route to the keyspace's leader is through node 2
		made := c.replace(s, "a", old)
		notes := strings.Join(made.Notes, "\n")
		if !strings.Contains(notes, "node 3: a node that runs and is cut off answers only serializable reads") {
			t.Errorf("the notes: %s", notes)
		}

		if name := stale.Host.View().NameOf(old); name != "a" {
			t.Fatalf("node 3 knows it as %s", name)
		}

		addUser := mvccwire.Request(
			mvccwire.OpAuth, mvccwire.UserAdd.Message(mvccwire.AppendBytes(nil, 1, []byte("u"))),
		)
		// The put comes last. It waits for node 1 to report its free space, and node 2 may relay
		// the catalog meanwhile.
		for _, command := range [][]byte{addUser, put("k", "later", 0)} {
			err := c.write(stale, old, command)
			if err != mvccwire.ErrRetired && stale.Host.View().NameOf(old) == "a" {
				t.Errorf("op %d at the node that is cut off: %v", command[0], err)
			}
		}
	})
}

// A cluster can be made from a catalog of before a restore and a keyspace's state of after it.
func TestRetiredKeyspaceThatHasItsNameTakesWrites(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.create("a")
		c.apply(g, mvccwire.Retire(true))
		check(t, c.write(c.nodes[1], g, put("k", "1", 0)))
	})
}

func warnsOfReplaced(s *ship.Shipper) bool {
	return slices.ContainsFunc(s.Keyspaces.Findings(), func(f protocol.Finding) bool {
		return f.Code == "replaced_kept" && strings.Contains(f.Text, "a-replaced-")
	})
}

func TestReplacedKeyspaceGoesAfterADay(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		old := c.create("a")
		c.leader(old)
		made := c.replace(c.nodes[1], "a", old)
		c.killAll() // a day with a node's timers would take long
		c.wait(24*time.Hour - 2*time.Minute)
		// The downtime counts only if the node has forgotten its former clock.
		c.remove(filepath.Join(c.DirOf(1), clocks.File))
		c.startAll()
		c.wait(90 * time.Second)
		if contents.IsDeleted(c.nodes[1].Host.View(), old) {
			t.Error("it went early")
		}
		if warnsOfReplaced(c.nodes[1]) {
			t.Error("status warns of a keyspace that was retired")
		}

		c.wait(2 * time.Minute)
		s := c.nodes[1]
		if !contents.IsDeleted(s.Host.View(), old) ||
			s.Keyspaces.Store().Lookup(old) != nil ||
			s.Host.View().NameOf(made.Group) != "a" {
			t.Errorf("after a day there are %v", s.Host.View().Keyspaces())
		}
	})
}

func TestWritesOfAMajorityThatMissesARestoreAreKept(t *testing.T) {
	simulateRunning(t, 5, func(t *testing.T, c *cluster) {
		old := c.create("a")
		entry, _ := c.leader(old).Host.View().FindGroup(old)
		near, far := entry.Voters[0], entry.Voters[1:]
		c.lead(0, near)
		c.lead(old, far[0])
		c.Partition(far[0], far[1])

		c.wait(40 * time.Second)
		notes := strings.Join(c.replace(c.nodes[near], "a", old).Notes, "\n")
		if !strings.Contains(notes, "kept until you delete it") || !strings.Contains(notes, "stop such nodes") {
			t.Errorf("the notes: %s", notes)
		}

		check(t, c.write(c.nodes[far[0]], old, put("k", "later", 0)))
		c.killAll()
		c.Net.Heal()
		c.wait(25 * time.Hour)
		c.startAll()
		c.wait(90 * time.Second)
		if contents.IsDeleted(c.nodes[near].Host.View(), old) {
			t.Fatal("the only keyspace with an acknowledged write has expired")
		}

		copied, err := c.leader(old).Keyspaces.Lifecycle().Copy(t.Context(), c.leader(old).Host.View().NameOf(old), "rescued", 0)
		if err != nil || copied.Revision != 2 {
			t.Errorf("its copy is %+v, %v", copied, err)
		}

		for id, s := range c.nodes {
			if !warnsOfReplaced(s) {
				t.Errorf("node %d finds only %v", id, s.Keyspaces.Findings())
			}
		}

		s := c.nodes[near]
		check(t, s.Host.Admin().DeleteKeyspace(t.Context(), s.Host.View().NameOf(old)))
		c.wait(time.Second)
		if warnsOfReplaced(s) {
			t.Error("status warns of a keyspace that was deleted")
		}
	})
}

func TestKeyspaceThatIsReplacedBeforeItsFirstBase(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		name := strings.Repeat("n", 63) // too long to be part of the name under which it is kept
		first, s := c.create(name), c.nodes[1]
		c.configure(catalog.Backup{})
		c.setBucketUp(false)
		second := c.replace(s, name, first).Group
		between := c.apply(second, put("k", "1", 0))
		c.wait(3 * contents.ShipInterval)
		c.replace(s, name, first)
		c.setBucketUp(true)
		c.wait(2 * contents.ShipInterval)
		got, err := c.restored(name, contents.Moment{Revision: between.revision})
		if err != nil || got.revision != between.revision {
			t.Errorf("revision %d for %d, %v", got.revision, between.revision, err)
		}

		if got, err := c.restored(name, contents.Moment{Time: between.time}); err == nil && got.revision != between.revision {
			t.Errorf("an earlier keyspace stands in with revision %d", got.revision)
		}
		spans, err := c.reader().List(t.Context(), "")
		if err != nil || len(spans) != 3 || spans[1].Group != second {
			t.Errorf("%+v, %v", spans, err)
		}
	})
}
