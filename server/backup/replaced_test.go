package backup

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/mvcc/mvccwire"
)

// These tests are of keyspaces that a restore replaces. They are here because this package has whole nodes on a simulated clock.

// replace has node s restore a keyspace to the state that group from has there.
func (c *cluster) replace(s *Shipper, name string, from flotilla.GroupID) flotilla.Imported {
	c.t.Helper()
	var saved bytes.Buffer
	check(c.t, s.node.Store().Lookup(from).WriteState(&saved))
	made, err := s.host.Admin().RestoreKeyspace(c.t.Context(), name, &saved, flotilla.RestoreOptions{State: true, Replace: true})
	check(c.t, err)
	return made
}

// write proposes a command at node s, and returns the keyspace's refusal too.
func (c *cluster) write(s *Shipper, g flotilla.GroupID, command []byte) error {
	ctx, cancel := context.WithTimeout(c.t.Context(), 10*time.Second)
	defer cancel()
	result, err := s.node.Propose(ctx, s.host.Group(g), command)
	if err == nil {
		_, err = mvccwire.ReadAnswer(result.Value)
	}
	return err
}

// lead has one node lead a group.
func (c *cluster) lead(g flotilla.GroupID, node flotilla.NodeID) {
	c.t.Helper()
	c.retry(func(ctx context.Context, s *Shipper) error {
		if r, _ := c.nodes[node].host.Replica(g); r.Leader != node {
			return errors.Join(s.host.Admin().TransferLeader(ctx, g, node), errors.New("another node leads"))
		}
		return nil
	})
}

func TestNodeThatMissesARestoreAcknowledgesNoWrite(t *testing.T) {
	simulate(t, 3, func(t *testing.T, c *cluster) {
		c.startAll()
		old, s, stale := c.create("a"), c.nodes[1], c.nodes[3]
		c.apply(old, put("k", "saved", 0))
		c.lead(0, 1)
		c.lead(old, 2)
		c.net.Cut(c.addrs[1], c.addrs[3])
		c.wait(time.Minute)
		made := c.replace(s, "a", old)
		if notes := strings.Join(made.Notes, "\n"); !strings.Contains(notes, "node 3: the old keyspace takes no more writes") {
			t.Errorf("the notes: %s", notes)
		}
		check(t, s.host.Admin().SetKeyspaceSuspended(t.Context(), s.host.View().NameOf(old), false))
		if name := stale.host.View().NameOf(old); name != "a" {
			t.Fatalf("node 3 knows it as %s", name)
		}
		addUser := mvccwire.Request(mvccwire.OpAuth, mvccwire.UserAdd.Message(mvccwire.AppendBytes(nil, 1, []byte("u"))))
		for _, command := range [][]byte{put("k", "later", 0), addUser} {
			if err := c.write(stale, old, command); err != mvccwire.ErrRetired {
				t.Errorf("op %d at the node that is cut off: %v", command[0], err)
			}
			if err := c.write(s, old, command); err != nil {
				t.Errorf("op %d in the resumed keyspace: %v", command[0], err)
			}
		}
	})
}

// A cluster can be made from a catalog of before a restore and a keyspace's state of after it.
func TestRetiredKeyspaceThatHasItsNameTakesWrites(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		c.startAll()
		g := c.create("a")
		c.apply(g, mvccwire.Retire(true))
		check(t, c.write(c.nodes[1], g, put("k", "1", 0)))
	})
}
