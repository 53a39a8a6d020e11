package backup_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/ship"
)

// randomCommand returns a put, a delete, or a change of leases or users. The last two make no
// revision.
func randomCommand(r *rand.Rand) []byte {
	key, lease := fmt.Sprint("k", r.IntN(12)), 1+r.Int64N(3)
	switch r.IntN(10) {
	case 0:
		return mvccwire.Request(mvccwire.OpDeleteRange, mvccwire.AppendBytes(nil, 1, []byte(key)))
	case 1:
		return mvccwire.Request(
			mvccwire.OpLeaseGrant,
			mvccwire.AppendInt(mvccwire.AppendInt(nil, 1, 100_000), 2, lease),
		)
	case 2:
		return mvccwire.Request(mvccwire.OpLeaseRevoke, mvccwire.AppendInt(nil, 1, lease))
	case 3:
		return mvccwire.Request(mvccwire.OpAuth, mvccwire.UserAdd.Message(mvccwire.AppendBytes(nil, 1, []byte(key))))
	case 4:
		return put(key, "leased", lease)
	}
	return put(key, strings.Repeat("v", r.IntN(200)), 0)
}

// One node at a time is killed, and the bucket comes and goes, while packs are sorted and bases
// renewed. Every moment must be restorable.
func TestEveryMomentCanBeRestored(t *testing.T) {
	for seed := range uint64(testenv.Rounds(10)) {
		simulate(t, 3, func(t *testing.T, c *cluster) {
			r := rand.New(rand.NewPCG(seed, 0))
			c.startAll()
			g := c.create("a")
			c.configure(catalog.Backup{KeepSeconds: 300}) // a new base and a sorting every 75 s
			var past []recordedState
			var down flotilla.NodeID
			for range 100 {
				switch r.IntN(12) {
				case 0:
					c.setBucketUp(r.IntN(3) > 0)
				case 1, 2:
					if down != 0 {
						c.Start(down)
						down = 0
					} else {
						down = c.leader(g).Host.NodeID()
						c.kill(down)
					}
				}
				past = append(past, c.apply(g, randomCommand(r)))
			}

			c.setBucketUp(true)
			c.leader(g)
			c.wait(3 * contents.ShipInterval)
			c.killAll()
			for i, m := range past {
				c.expect("a", contents.Moment{Time: m.time}, m)
				if i > 0 && m.revision > past[i-1].revision {
					c.expect("a", contents.Moment{Revision: m.revision}, m)
				}
			}
			if compared, faults := c.verify(); faults != nil || compared == 0 {
				t.Errorf("seed %d: verify has compared %d bases, and found %v", seed, compared, faults)
			}
		})
	}
}

// A node that was down applies commands long after they took effect. If it is the one to ship them,
// they still get their real times.
func TestLateReplicaShipsTheRealTimes(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		late := c.leader(g).Host.NodeID()
		c.kill(late)
		c.setBucketUp(false)
		first := c.apply(g, put("k", "1", 0))
		c.apply(g, put("k", "2", 0))
		c.Start(late)
		c.retry(func(ctx context.Context, _ *ship.Shipper) error {
			if s := c.leader(g); s != c.nodes[late] {
				return errors.Join(s.Host.Admin().TransferLeader(ctx, g, late), errors.New("another node leads"))
			}
			return nil
		})
		c.setBucketUp(true)
		c.wait(2 * contents.ShipInterval)
		c.expect("a", contents.Moment{Time: first.time}, first)
	})
}

func TestTimesOutliveACrashOfAllReplicas(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.setBucketUp(false)
		first := c.apply(g, put("k", "1", 0))
		c.apply(g, put("k", "2", 0))
		c.killAll()
		c.startAll()
		c.setBucketUp(true)
		c.wait(3 * contents.ShipInterval)
		c.expect("a", contents.Moment{Time: first.time}, first)
	})
}

func TestOutageIsReportedAndCaughtUp(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.setBucketUp(false)
		m := c.apply(g, put("k", "1", 0))
		c.wait(ship.LateAfter)
		f := c.nodes[1].Reporter.KeyspaceStatus(g)
		if !slices.Equal(c.findings(), []string{"backup_behind", "backup_unguarded", "backup_failing"}) ||
			f.BehindSeconds < 60 ||
			f.Error == "" {
			t.Errorf("during the outage: %v, %+v", c.findings(), f)
		}
		c.setBucketUp(true)
		c.wait(2 * contents.ShipInterval)
		if f := c.nodes[1].Reporter.KeyspaceStatus(g); c.findings() != nil || f.BehindSeconds != 0 || f.Revision != m.revision {
			t.Errorf("after the outage: %v, %+v", c.findings(), f)
		}
		c.expect("a", contents.Moment{}, m)
	})
}

func TestKeyspaceWithoutABaseIsBehind(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.create("a")
		check(t, c.leader(g).Configurer.Configure(t.Context(), catalog.Backup{To: c.source.URL}))
		if f := c.nodes[1].Reporter.KeyspaceStatus(g); f == nil || f.BehindSeconds == 0 {
			t.Errorf("before the first round: %+v", f)
		}
		c.setBucketUp(false)
		c.wait(time.Second)
		if c.nodes[1].Reporter.KeyspaceStatus(g).BehindSeconds < 1 {
			t.Errorf("a second later: %+v", c.nodes[1].Reporter.KeyspaceStatus(g))
		}
	})
}

func TestFirstBackupGetsMoreTime(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.create("a")
		s := c.nodes[1]
		check(t, c.leader(g).Configurer.Configure(t.Context(), catalog.Backup{To: c.source.URL}))
		s.Reporter.KeyspaceStatus(g) // notices the new backup
		for _, waited := range []time.Duration{2 * ship.LateAfter, ship.FirstLateAfter} {
			s.Positions.MarkPending(g, time.Now().Add(-waited).UnixMilli())
			names, worst := s.Reporter.LaggingKeyspaces()
			if (len(names) > 0) != (waited == ship.FirstLateAfter) || worst < waited.Seconds() {
				t.Errorf("after %v, %v are late, and the lag is %v s", waited, names, worst)
			}
		}
	})
}

// Neither idling nor a restart of all nodes ships a keyspace again.
func TestIdleBackupOnlyBeats(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.apply(c.create("a"), put("k", "1", 0))
		c.configure(catalog.Backup{KeepSeconds: 120})
		c.wait(2 * time.Minute)
		before := c.requests()
		c.wait(3 * time.Minute)
		// Each beat takes two reads before it, the write, and a read after it. The markers of
		// recoveries are listed once a minute.
		const ofHeartbeat = int64(4*(3*time.Minute/contents.HeartbeatInterval)) + 3
		if c.requests()-before > ofHeartbeat || len(c.files("packs/*")) != 0 {
			t.Errorf("%d requests while idle, and the packs %v", c.requests()-before, c.files("packs/*"))
		}
		stored := func() []string { return append(c.files("packs/*"), c.files("keyspaces/a/*/*")...) }
		was := stored()
		c.killAll()
		c.startAll()
		c.wait(3 * contents.ShipInterval)
		if !slices.Equal(stored(), was) {
			t.Errorf("a restart has made %v of %v", stored(), was)
		}
	})
}

// A base that is too large for a pack travels beside the changes, which continue from it.
func TestLargeBase(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.create("a")
		based := c.apply(g, put("large", strings.Repeat("x", 2*ship.MaxPackedBase), 0))
		c.configure(catalog.Backup{})
		later := c.apply(g, put("k", "1", 0))
		c.wait(contents.ShipInterval)
		c.expect("a", contents.Moment{Revision: based.revision}, based)
		c.expect("a", contents.Moment{}, later)
		if bases := c.files("keyspaces/a/*/base-*"); len(bases) != 1 {
			t.Errorf("bases: %v", bases)
		}
	})
}

func TestRetention(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g, still := c.create("a"), c.apply(c.create("still"), put("k", "1", 0))
		gone := c.apply(c.create("gone"), put("k", "1", 0))
		c.configure(catalog.Backup{KeepSeconds: 60})
		check(t, c.nodes[1].Host.Admin().DeleteKeyspace(t.Context(), "gone"))
		var past []recordedState
		for i := range 20 {
			past = append(past, c.apply(g, put("k", fmt.Sprint(i), 0)))
			c.wait(9 * time.Second)
			if i == 4 {
				c.expect("gone", contents.Moment{}, gone)
			}
		}

		c.killAll()
		for _, m := range past {
			if time.Since(m.time) <= time.Minute {
				c.expect("a", contents.Moment{Time: m.time}, m)
			}
		}

		c.expect("still", contents.Moment{}, still)
		if _, err := c.restored("a", contents.Moment{Time: past[0].time}); !errors.Is(err, contents.ErrNoMoment) {
			t.Errorf("a moment of three retentions ago: %v", err)
		}
		if left := c.files("keyspaces/gone/*/*"); len(left) > 0 {
			t.Errorf("of a deleted keyspace, %v is left", left)
		}
	})
}

func TestConfigureRefuses(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		for want, b := range map[string]catalog.Backup{
			"neither an absolute directory": {To: "backups"},
			"not an age public key":         {To: c.source.URL, Recipients: []string{"AGE-SECRET-KEY-1"}},
			"the retention must be":         {To: c.source.URL, KeepSeconds: 1},
			"cannot write to":               {To: "/dev/null/backups", KeepSeconds: 60, EverySeconds: 60},
			"cannot read":                   {To: "/dev/null/backups"},
		} {
			err := c.nodes[1].Configurer.Configure(t.Context(), b)
			if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "SECRET") {
				t.Errorf("%+v: %v", b, err)
			}
		}
		if b := c.nodes[1].Host.View().Backup(); !b.IsZero() {
			t.Errorf("the settings are %+v", b)
		}
	})
}

// Until its first base, the backup has nothing of a keyspace. The one that had the name before must
// not be restored in its location.
func TestPredecessorIsNotRestoredBeforeTheFirstBase(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		old := c.apply(g, put("k", "old", 0))
		c.wait(2 * contents.ShipInterval)
		check(t, c.nodes[1].Host.Admin().DeleteKeyspace(t.Context(), "a"))
		c.wait(time.Millisecond) // the deletion begins a round
		c.setBucketUp(false)
		unshipped := c.apply(c.create("a"), put("k", "new", 0))
		c.wait(2 * contents.ShipInterval)
		c.setBucketUp(true)
		c.wait(2 * contents.ShipInterval)
		if got, err := c.restored("a", contents.Moment{Time: unshipped.time}); !errors.Is(err, contents.ErrNoMoment) {
			t.Errorf("revision %d with hash %.4x, %v", got.revision, got.sum, err)
		}
		c.expect("a", contents.Moment{Time: old.time}, old)
	})
}

// A leader with an outdated position ships commands again. A restore applies each once.
func TestCommandsThatWereShippedTwice(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g, l := c.create("a"), c.nodes[1].Positions
		c.configure(catalog.Backup{})
		outdated, _, _ := l.Position(g)
		c.apply(g, put("k", "1", 0))
		c.wait(contents.ShipInterval)
		synctest.Wait()
		l.Forget(func(id flotilla.GroupID) bool { return id == g })
		l.Merge(l.Series(), []progress.Position{outdated})
		last := c.apply(g, put("k", "2", 0))
		c.wait(contents.ShipInterval)
		c.expect("a", contents.Moment{}, last)
	})
}
