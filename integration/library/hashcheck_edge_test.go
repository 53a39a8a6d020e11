//go:build integration

package library_test

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"flotilla"
)

// Node 2 goes out of service after its vote in the deciding round, while node 3 still hashes.
func TestVoteOfAReplicaOutOfServiceOutvotesNobody(t *testing.T) {
	withChecks(t, 3, "embedder", nil, func(t *testing.T, c *checkedCluster) {
		check(t, c.hosts[1].Admin().TransferLeader(t.Context(), c.group, 1))
		h2, h3, injectOnce := c.hosts[2], c.hosts[3], make(chan bool, 1)
		injectOnce <- true
		close(injectOnce)
		c.faults[3].onFreeze(func(s flotilla.Frozen, format string) (flotilla.Frozen, string, error) {
			return frozenFunc{s, func(w io.Writer) (int64, error) {
				if h3.Stats().Checks.Outvoted == 1 && <-injectOnce {
					time.Sleep(300 * time.Millisecond)
					h2.ReportDamage(c.group, errors.New("corrupt"))
					time.Sleep(time.Millisecond)
				}
				return s.WriteTo(w)
			}}, format, nil
		})
		c.diverge(map[flotilla.NodeID]string{3: "evil"})
		eventually(t, "all have the value", func() bool {
			return c.hasValue(1, "good") && c.hasValue(2, "good") && c.hasValue(3, "good")
		})
		if len(injectOnce) > 0 {
			t.Fatal("the fault was never met")
		}
	})
}

// outvoteAndKill has the replica on node 3 marked as diverged, and kills the node before the
// repair begins.
func (c *checkedCluster) outvoteAndKill() {
	c.diverge(map[flotilla.NodeID]string{3: "evil"})
	for s, _ := c.hosts[3].Replica(c.group); s.Err == nil; s, _ = c.hosts[3].Replica(c.group) {
		time.Sleep(100 * time.Microsecond) // less than a message takes
	}
	c.kill(3)
}

// Follow the procedure in docs/reference/recovery.md.
func TestOutvotedReplicaCanBeReinstated(t *testing.T) {
	withChecks(t, 3, "keyspace", nil, func(t *testing.T, c *checkedCluster) {
		c.outvoteAndKill()
		c.kill(2)
		check(t, os.Remove(c.evidence(3, ".out")))
		c.start(3)
		eventually(t, "node 1 leads", func() bool {
			return c.hosts[1].Admin().TransferLeader(t.Context(), c.group, 1) == nil
		})
		c.write("more", "value")
		c.start(2)
		check(t, os.Remove(c.evidence(3, ".txt")))
		check(t, os.Remove(c.evidence(3, ".state")))
		eventually(t, "it is rebuilt", func() bool { return c.hasValue(3, "good") })
	})
}

func TestDivergedReplicaIsKeptUntilOldEvidenceIsMoved(t *testing.T) {
	withChecks(t, 3, "embedder", nil, func(t *testing.T, c *checkedCluster) {
		check(t, os.MkdirAll(filepath.Dir(c.evidence(3, "")), 0o700))
		check(t, os.WriteFile(c.evidence(3, ".state"), []byte("earlier"), 0o600))
		c.diverge(map[flotilla.NodeID]string{3: "evil"})
		eventually(t, "it is reported", func() bool {
			return len(c.hosts[3].Health().Spared) == 1 && c.hasValue(3, "evil")
		})
		check(t, os.Remove(c.evidence(3, ".state")))
		eventually(t, "it is rebuilt", func() bool {
			return c.hasValue(3, "good") && len(c.hosts[3].Health().Spared) == 0
		})
	})
}

// A version without hash checks creates the next replica and leaves the divergence marker
// file behind.
func TestLeftoverMarkerDoesNotAffectTheNextReplica(t *testing.T) {
	withChecks(t, 3, "embedder", nil, func(t *testing.T, c *checkedCluster) {
		c.outvoteAndKill()
		marker, err := os.ReadFile(c.evidence(3, ".out"))
		check(t, err)
		c.start(3)
		eventually(t, "it is rebuilt", func() bool { return c.hasValue(3, "good") })
		c.stop(3)
		check(t, os.WriteFile(c.evidence(3, ".out"), marker, 0o600))
		c.start(3)
		if s, here := c.hosts[3].Replica(c.group); !here || s.Err != nil {
			t.Fatalf("the new replica has started with error %v", s.Err)
		}
	})
}

func TestReplicaThatCannotBeComparedLetsItsGroupSleep(t *testing.T) {
	for _, fault := range []string{"another format", "it fails", "it hangs"} {
		t.Run(fault, func(t *testing.T) {
			withChecks(t, 3, "embedder", nil, func(t *testing.T, c *checkedCluster) {
				release := make(chan struct{})
				defer close(release)
				c.faults[3].onFreeze(func(s flotilla.Frozen, format string) (flotilla.Frozen, string, error) {
					if fault == "another format" {
						return s, "log 2", nil
					}
					return frozenFunc{s, func(io.Writer) (int64, error) {
						if fault == "it hangs" {
							<-release
						}
						return 0, io.ErrUnexpectedEOF
					}}, format, nil
				})
				c.write("k", "good")
				time.Sleep(30 * checkInterval)
				before := c.faults[1].freezes.Load()
				time.Sleep(15 * checkInterval)
				if n := c.faults[1].freezes.Load() - before; n > 0 {
					t.Fatalf("the unchanged group was read %d more times", n)
				}
			})
		})
	}
}

func TestChecksAreOffByDefault(t *testing.T) {
	withChecks(
		t,
		3,
		"embedder",
		func(cfg *flotilla.Config) {
			cfg.CheckInterval = 0
			// Heartbeats are all that the minutes of fake time cost.
			cfg.Heartbeat, cfg.ElectionTimeout = 200*time.Millisecond, 2*time.Second
		},
		func(t *testing.T, c *checkedCluster) {
			time.Sleep(6 * time.Minute) // a first pass comes within five, whatever the interval
			if n := c.faults[1].freezes.Load(); n > 0 {
				t.Fatalf("%d states were read", n)
			}
		},
	)
}
