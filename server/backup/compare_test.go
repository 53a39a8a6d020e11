//go:build integration

package backup_test

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/testutil/agetest"
	"flotilla/internal/testutil/s3age"
	"flotilla/internal/testutil/s3test"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/ship"
	"flotilla/server/backup/internal/timeline"
)

// cutOff cuts a node of three off, and returns the other two. The methods of c then use only those.
func (c *cluster) cutOff(left *ship.Shipper) (gone []flotilla.NodeID) {
	delete(c.nodes, left.Host.NodeID())
	for id := range c.nodes {
		gone = append(gone, id)
		c.Cut(left.Host.NodeID(), id)
	}
	return gone
}

// compared compares the replicas of some keyspaces at a node with the backup.
func (c *cluster) compared(at *ship.Shipper, groups ...flotilla.GroupID) (ahead []string, result ops.BackupComparison) {
	c.t.Helper()
	var list []ops.Remains
	for _, g := range groups {
		list = append(list, ops.Remains{Group: g, Keyspace: at.Host.View().NameOf(g), Source: at.Host.NodeID()})
	}
	result, err := at.Comparer.Compare(c.t.Context(), ops.BackupLocation{}, list)
	check(c.t, err)
	for _, r := range list {
		if result.Copies[r.Group].Ahead {
			ahead = append(ahead, r.Keyspace)
		}
	}
	for _, g := range result.OnlyInBackup {
		ahead = append(ahead, "only "+g.Keyspace)
	}
	return ahead, result
}

// proposeAtOnce has a node propose some entries without waiting for any of them. It goes past the
// check of the voters' disks, which may wait for a voter that is cut off. The commands would then
// share one entry.
func (c *cluster) proposeAtOnce(at *ship.Shipper, g flotilla.GroupID, entries int) {
	for i := range entries {
		go func() {
			ctx, cancel := context.WithTimeout(c.t.Context(), time.Second)
			defer cancel()
			_, _ = at.Host.Group(g).Propose(ctx, put("k", fmt.Sprint("at once ", i), 0))
		}()
		_ = syncutil.Sleep(c.t.Context(), 200*time.Microsecond)
	}
}

func withAndWithoutEncryption(t *testing.T, test func(*testing.T, *cluster, catalog.Backup)) {
	key, err := agetest.NewIdentity()
	check(t, err)
	for name, b := range map[string]catalog.Backup{
		"plain":     {},
		"encrypted": {Recipients: []string{key.Recipient().String()}},
	} {
		t.Run(name, func(t *testing.T) { simulateRunning(t, 3, func(t *testing.T, c *cluster) { test(t, c, b) }) })
	}
}

func TestBackupIsComparedWithTheSurvivor(t *testing.T) {
	withAndWithoutEncryption(t, func(t *testing.T, c *cluster, b catalog.Backup) {
		idle := c.create("idle")
		behind := c.create("behind")
		deposed := c.create("deposed")
		c.configure(b)
		c.apply(idle, put("k", "early", 0))
		left := c.leader(deposed)
		gone := c.cutOff(left)
		c.proposeAtOnce(left, deposed, 10)
		c.wait(3 * contents.ShipInterval)
		c.create("newcomer")
		c.apply(deposed, put("k", "late", 0))
		late := c.apply(behind, put("k", "late", 0))
		c.wait(2 * contents.ShipInterval)
		each(gone, c.kill)
		c.nodes[left.Host.NodeID()] = left
		c.wait(contents.ShipInterval)

		want := []string{"behind", "deposed", "only newcomer"}
		ahead, result := c.compared(left, idle, behind, deposed)
		if last, _, _ := left.Host.Group(deposed).LogEnd(); last <= result.Copies[deposed].Index {
			t.Fatalf("the deposed leader's log ends at %d, and the backup at %d", last, result.Copies[deposed].Index)
		}

		found := result.Copies[behind]
		if !slices.Equal(ahead, want) || found.Revision != late.revision || found.Earlier {
			t.Fatalf("without group 0 the backup has more of %q, and %+v", ahead, found)
		}

		c.recoverWithout(gone)
		c.wait(2 * local.FollowerCheckAfter)
		timelines := c.timelines(2)
		ahead, result = c.compared(left, idle, behind, deposed)
		if found := result.Copies[behind]; !slices.Equal(ahead, want) || !found.Earlier || found.Timeline != timelines[0].ID {
			t.Fatalf("in the new life the backup has more of %q, and %+v", ahead, found)
		}
		if got := c.findings(); !slices.Equal(got, []string{findings.BackupLeftBehind.Code}) {
			t.Errorf("findings %v", got)
		}

		check(t, left.Recovery.Settle(t.Context(), ops.BackupLocation{}, []string{timelines[0].ID}))
		c.wait(2 * contents.ShipInterval)
		ahead, _ = c.compared(left, idle, behind, deposed)
		if !slices.Equal(ahead, want[:2]) || c.findings() != nil {
			t.Errorf("in a settled life the backup has more of %q, and the findings are %v", ahead, c.findings())
		}

		// The lost nodes start again, out of the survivor's reach.
		c.Start(gone...)
		c.wait(6 * contents.ShipInterval)
		c.timelines(2)
		if !strings.Contains(fmt.Sprint(c.nodes[gone[0]].Reporter.Findings()), "recovered without this node") {
			t.Errorf("a lost node has the findings %v", c.nodes[gone[0]].Reporter.Findings())
		}
	})
}

// A follower may crash before it learns that the end of its log is committed.
func TestSurvivorWithALowCommitIndexIsNotBehind(t *testing.T) {
	withAndWithoutEncryption(t, func(t *testing.T, c *cluster, b catalog.Backup) {
		g := c.create("a")
		c.configure(b)
		leader := c.leader(g)
		follower := leader.Host.NodeID()%3 + 1
		c.apply(g, put("k", "awake", 0))
		c.proposeAtOnce(leader, g, 4)
		// the entries take 1 ms to arrive, and the commit index 3 ms
		c.wait(1500 * time.Microsecond)
		c.kill(follower)
		c.wait(3 * contents.ShipInterval)
		c.killAll()
		c.Start(follower)
		c.wait(contents.ShipInterval)
		ahead, result := c.compared(c.nodes[follower], g)
		last, _, _ := c.nodes[follower].Host.Group(g).LogEnd()
		if r, _ := c.nodes[follower].Host.Replica(g); r.Commit+1 >= last || last != result.Copies[g].Index {
			t.Fatalf("the replica has %d entries, of which %d are committed, and the backup ends at %d",
				last, r.Commit, result.Copies[g].Index)
		}
		if ahead != nil {
			t.Errorf("the backup has more: %+v", result)
		}
	})
}

func TestBackupThatCannotBeReadMayBeAhead(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.apply(g, put("k", "v", 0))
		c.wait(2 * contents.ShipInterval)
		packs := c.files("packs/*")
		check(t, os.Truncate(packs[len(packs)-1], 10))
		if _, result := c.compared(c.nodes[1], g); !result.Copies[g].Ahead || result.Copies[g].Doubt == "" {
			t.Errorf("with a damaged pack: %+v", result)
		}
		c.setBucketUp(false)
		for _, state := range []string{"missing", "empty"} {
			if result, err := c.nodes[1].Comparer.Compare(t.Context(), ops.BackupLocation{}, nil); err == nil {
				t.Errorf("a directory that is %s: %+v", state, result)
			}
			check(t, os.MkdirAll(c.source.URL, 0o700))
		}
	})
}

// A recovery compares several times, and each comparison lists the present timeline and the one
// that the recovery has left.
func TestTimelinesWithForksAreListedConcurrently(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		server, to, _ := c.backUpToS3()
		server.Fail(s3test.Aged(s3age.Age{PageTime: time.Second}))
		timeToList := func(timelines int) time.Duration {
			s := c.nodes[1]
			compared := &timeline.Comparison{View: s.Host.View()}
			for i := range timelines {
				compared.Timelines = append(compared.Timelines, &timeline.Ends{
					Reader:  to.Reader(),
					Earlier: i > 0,
					Forks:   []catalog.Fork{{Epoch: wire.MaxNumber}},
					ByName:  map[string][]contents.GroupEnd{},
				})
			}

			began := time.Now()
			check(t, s.Comparer.ListNeededTimelines(t.Context(), compared, nil))
			for i, timeline := range compared.Timelines {
				if len(timeline.ByName["a"]) != 1 {
					t.Errorf("life %d has these ends of the keyspace: %v", i, timeline.ByName["a"])
				}
			}
			return time.Since(began)
		}
		if one, two := timeToList(1), timeToList(2); two >= one+time.Second {
			t.Errorf("one life takes %v, and two take %v", one, two)
		}
	})
}
