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
func TestVoteOfAReplicaOutOfServiceCondemnsNobody(t *testing.T) {
	checking(t, 3, "embedder", nil, func(t *testing.T, c *checked) {
		check(t, c.hosts[1].Admin().TransferLeader(t.Context(), c.group, 1))
		h2, h3, strike := c.hosts[2], c.hosts[3], make(chan bool, 1)
		strike <- true
		close(strike)
		c.plants[3].onFreeze(func(s flotilla.Frozen, format string) (flotilla.Frozen, string, error) {
			return writing{s, func(w io.Writer) (int64, error) {
				if h3.Stats().Checks.Outvoted == 1 && <-strike {
					time.Sleep(300 * time.Millisecond)
					h2.ReportDamage(c.group, errors.New("rot"))
					time.Sleep(time.Millisecond)
				}
				return s.WriteTo(w)
			}}, format, nil
		})
		c.diverge(map[flotilla.NodeID]string{3: "evil"})
		eventually(t, "all have the value", func() bool { return c.shows(1, "good") && c.shows(2, "good") && c.shows(3, "good") })
		if len(strike) > 0 {
			t.Fatal("the fault was never met")
		}
	})
}

// condemnAndKill has the replica on node 3 condemned, and kills the node before the repair begins.
func (c *checked) condemnAndKill() {
	c.diverge(map[flotilla.NodeID]string{3: "evil"})
	for s, _ := c.hosts[3].Replica(c.group); s.Err == nil; s, _ = c.hosts[3].Replica(c.group) {
		time.Sleep(100 * time.Microsecond) // less than a message takes
	}
	c.kill(3)
}

// The way out that docs/reference/recovery.md gives.
func TestCondemnedReplicaCanBeCalledBack(t *testing.T) {
	checking(t, 3, "keyspace", nil, func(t *testing.T, c *checked) {
		c.condemnAndKill()
		c.kill(2)
		check(t, os.Remove(c.evidence(3, ".out")))
		c.start(3)
		eventually(t, "node 1 leads", func() bool { return c.hosts[1].Admin().TransferLeader(t.Context(), c.group, 1) == nil })
		c.write("more", "value")
		c.start(2)
		check(t, os.Remove(c.evidence(3, ".txt")))
		check(t, os.Remove(c.evidence(3, ".state")))
		eventually(t, "it is made anew", func() bool { return c.shows(3, "good") })
	})
}

func TestSparedReplicaIsReportedUntilTheEvidenceIsMoved(t *testing.T) {
	checking(t, 3, "embedder", nil, func(t *testing.T, c *checked) {
		check(t, os.MkdirAll(filepath.Dir(c.evidence(3, "")), 0o700))
		check(t, os.WriteFile(c.evidence(3, ".state"), []byte("earlier"), 0o600))
		c.diverge(map[flotilla.NodeID]string{3: "evil"})
		eventually(t, "it is reported", func() bool { return len(c.hosts[3].Health().Spared) == 1 && c.shows(3, "evil") })
		check(t, os.Remove(c.evidence(3, ".state")))
		eventually(t, "it is made anew", func() bool { return c.shows(3, "good") && len(c.hosts[3].Health().Spared) == 0 })
	})
}

// A version without checks makes the next replica and leaves the mark.
func TestLeftoverMarkSparesTheNextReplica(t *testing.T) {
	checking(t, 3, "embedder", nil, func(t *testing.T, c *checked) {
		c.condemnAndKill()
		mark, err := os.ReadFile(c.evidence(3, ".out"))
		check(t, err)
		c.start(3)
		eventually(t, "it is made anew", func() bool { return c.shows(3, "good") })
		c.stop(3)
		check(t, os.WriteFile(c.evidence(3, ".out"), mark, 0o600))
		c.start(3)
		if s, here := c.hosts[3].Replica(c.group); !here || s.Err != nil {
			t.Fatalf("the new replica has started with error %v", s.Err)
		}
	})
}

func TestReplicaThatCannotBeComparedLetsItsGroupRest(t *testing.T) {
	for _, fault := range []string{"another format", "it fails", "it hangs"} {
		t.Run(fault, func(t *testing.T) {
			checking(t, 3, "embedder", nil, func(t *testing.T, c *checked) {
				release := make(chan struct{})
				defer close(release)
				c.plants[3].onFreeze(func(s flotilla.Frozen, format string) (flotilla.Frozen, string, error) {
					if fault == "another format" {
						return s, "diary 2", nil
					}
					return writing{s, func(io.Writer) (int64, error) {
						if fault == "it hangs" {
							<-release
						}
						return 0, io.ErrUnexpectedEOF
					}}, format, nil
				})
				c.write("k", "good")
				time.Sleep(30 * checkInterval)
				before := c.plants[1].freezes.Load()
				time.Sleep(15 * checkInterval)
				if n := c.plants[1].freezes.Load() - before; n > 0 {
					t.Fatalf("the unchanged group was read %d more times", n)
				}
			})
		})
	}
}

func TestChecksAreOffByDefault(t *testing.T) {
	checking(t, 3, "embedder", func(cfg *flotilla.Config) { cfg.CheckInterval = 0 }, func(t *testing.T, c *checked) {
		time.Sleep(6 * time.Minute) // a first pass comes within five, whatever the interval
		if n := c.plants[1].freezes.Load(); n > 0 {
			t.Fatalf("%d states were read", n)
		}
	})
}
