//go:build integration

package library_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/integration/versions"
	"flotilla/internal/host/recovery"
	"flotilla/internal/testutil/testenv"
	"flotilla/salvage"
)

const (
	newCommand = versions.Mark + "dec"
	// markedKind is a kind whose Vet marks the new commands. plainKind has the same machine and a
	// Vet that marks nothing.
	markedKind, plainKind = "marked", "plain"
)

// play makes the nodes that start from now on run a program that knows a machine version. It
// returns a count of the machines that these programs construct.
func (c *testCluster) play(knows uint32) (constructed *int) {
	constructed = new(int)
	c.change = func(cfg *flotilla.Config) {
		*constructed = 0
		cfg.NewMachine = func(id flotilla.GroupID) flotilla.StateMachine {
			if id == 1 {
				*constructed++
			}
			return &versions.Counter{Knows: knows}
		}
		versions.Declare(cfg, knows)
		cfg.Kinds = map[string]flotilla.Kind{
			markedKind: {New: cfg.NewMachine, Vet: cfg.Vet},
			plainKind: {
				New: func(flotilla.GroupID) flotilla.StateMachine { return &versions.Counter{Knows: 2} },
				Vet: func([]byte) error { return nil },
			},
		}
	}
	return constructed
}

// rollTo restarts nodes, one at a time, with a program that knows a machine version.
func (c *testCluster) rollTo(knows uint32, ids ...flotilla.NodeID) {
	c.t.Helper()
	c.play(knows)
	for _, id := range ids {
		c.close(id)
		c.open(id)
		c.awaitReady(id)
		sleepFor(c.t, time.Second)
	}
}

func (c *testCluster) handOver(group flotilla.GroupID, to flotilla.NodeID) {
	c.t.Helper()
	check(c.t, c.hosts[to].Group(group).TransferLeader(testenv.Context(c.t, time.Minute), to))
	sleepFor(c.t, 100*time.Millisecond)
}

func wantRefusal(t *testing.T, err error, code flotilla.Code, text string) {
	t.Helper()
	if flotilla.CodeOf(err) != code || !strings.Contains(fmt.Sprint(err), text) {
		t.Fatalf("got %v, want %v with %q", err, code, text)
	}
}

// wantTooOld checks that a node has failed because of its machine version, and closes it.
func (c *testCluster) wantTooOld(id flotilla.NodeID) {
	c.t.Helper()
	sleepFor(c.t, 5*time.Second)
	if err := c.hosts[id].Err(); !errors.Is(err, flotilla.ErrMachineVersion) {
		c.t.Fatalf("node %d: %v", id, err)
	}
	c.close(id)
}

func TestNewCommandStaysOutOfTheLogUntilTheUpgradeIsFinalized(t *testing.T) {
	simulated(t, 4, func(t *testing.T, c *testCluster) {
		ctx := t.Context()
		c.play(1)
		c.openAll()
		sleepFor(t, time.Second)
		create := func(kind string) flotilla.GroupID {
			id, err := c.hosts[1].Admin().CreateGroup(ctx, kind, []flotilla.NodeID{1, 2, 3})
			check(t, err)
			return id
		}
		unnamed, marked, plain := create(""), create(markedKind), create(plainKind)
		c.rollTo(2, 1, 4) // node 4 has no replica of these groups

		for _, group := range []flotilla.GroupID{unnamed, marked} {
			for _, route := range []struct {
				from, leader flotilla.NodeID
				code         flotilla.Code
			}{
				{1, 1, flotilla.CodeConflict},
				{2, 1, flotilla.CodeNotApplied},
				{1, 2, flotilla.CodeConflict},
				{4, 2, flotilla.CodeConflict},
			} {
				c.handOver(group, route.leader)
				g := c.hosts[route.from].Group(group)
				_, err := g.Propose(ctx, []byte(newCommand))
				wantRefusal(t, err, route.code, "needs machine version 2")
				_, err = g.ProposeAsync(ctx, []byte(newCommand)).Result()
				wantRefusal(t, err, route.code, "needs machine version 2")
				_, err = g.ProposeAsync(ctx, []byte("inc")).Result()
				check(t, err)
			}
		}
		_, err := c.hosts[1].Group(plain).ProposeWait(ctx, []byte(newCommand))
		check(t, err) // each kind goes by its own Vet

		finalize := func() error { return c.hosts[1].Admin().FinalizeUpgrade(ctx) }
		wantRefusal(t, finalize(), flotilla.CodeConflict, "machine version 2 needs the new version on every node")
		c.rollTo(2, 2, 3)
		c.rollTo(1, 3)
		wantRefusal(t, finalize(), flotilla.CodeConflict, "upgrade or remove node 3")
		c.rollTo(2, 3)
		check(t, finalize())
		for id, h := range c.hosts {
			if _, err := h.Group(marked).Propose(ctx, []byte(newCommand)); err != nil || h.MachineVersion() != 2 {
				t.Errorf("node %d is at version %d: %v", id, h.MachineVersion(), err)
			}
		}
	})
}

func TestNewClusterBeginsAtTheLowestMachineVersionOfItsFounders(t *testing.T) {
	for _, lowest := range []uint32{0, 1, 2} {
		simulated(t, 3, func(t *testing.T, c *testCluster) {
			c.play(2)
			first := c.open(1)
			c.open(2)
			c.play(lowest)
			c.open(3)
			// The command waits while the cluster has no version yet.
			_, err := first.Group(1).ProposeWait(testenv.Context(t, time.Minute), []byte(newCommand))
			if (err == nil) != (lowest == 2) || first.MachineVersion() != lowest {
				t.Errorf("the lowest is %d, and the cluster is at %d: %v", lowest, first.MachineVersion(), err)
			}
		})
	}
}

func TestOldProgramIsRefused(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.play(2)
		c.openAll()
		c.close(3)
		constructed := c.play(1)
		_, err := flotilla.Open(t.Context(), c.config(3))
		if !errors.Is(err, flotilla.ErrMachineVersion) || *constructed > 0 {
			t.Fatalf("at its own directory: %v, after %d constructors", err, *constructed)
		}

		check(t, os.RemoveAll(c.DirOf(3)))
		c.open(3)
		c.wantTooOld(3)

		check(t, os.RemoveAll(c.DirOf(3)))
		join := func() (*flotilla.Host, error) {
			cfg := c.config(3)
			cfg.InitialCluster, cfg.Join = nil, []string{c.Addrs[1]}
			return flotilla.Open(t.Context(), cfg)
		}
		_, err = join()
		wantRefusal(t, err, flotilla.CodeConflict, "the cluster is at machine version 2, and this program knows 1")

		c.play(2)
		joined, err := join()
		check(t, err)
		c.hosts[3] = joined
		c.awaitReady(3)
	})
}

// Otherwise the node could start with the old program, reach no peer that refuses it, and apply the
// new command from its log.
func TestNoNewCommandIsAcceptedWhileANodeHasMissedTheRise(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		ctx := t.Context()
		c.play(1)
		c.openAll()
		c.rollTo(2, 1, 2, 3)
		c.handOver(0, 1)
		c.handOver(1, 1)
		sleepFor(t, 200*time.Millisecond)
		c.Cut(3, 1)
		c.Cut(3, 2)
		err := c.hosts[1].Admin().FinalizeUpgrade(ctx)
		wantRefusal(t, err, flotilla.CodeConflict, "start or remove node 3, and finalize again")
		_, err = c.hosts[1].Group(1).Propose(ctx, []byte(newCommand))
		wantRefusal(t, err, flotilla.CodeNotApplied, "needs machine version 2")

		c.Kill(3)
		c.play(1)
		c.open(3)
		c.Net.Heal()
		c.wantTooOld(3)

		c.play(2)
		c.open(3)
		c.awaitReady(3)
		check(t, c.hosts[3].Admin().FinalizeUpgrade(ctx))
		_, err = c.hosts[3].Group(1).ProposeWait(ctx, []byte(newCommand))
		check(t, err)
	})
}

func TestImportWaitsForTheMachineVersionOfTheExport(t *testing.T) {
	simulated(t, 1, func(t *testing.T, a *testCluster) {
		ctx := t.Context()
		a.play(2)
		a.openAll()
		_, err := a.hosts[1].Group(1).ProposeWait(ctx, []byte(newCommand))
		check(t, err)
		var export bytes.Buffer
		exportAnywhere(t, a, 1, &export)

		b := a.another(1)
		defer b.closeAll()
		b.play(1)
		b.openAll()
		b.rollTo(2, 1)
		// This node's machine could read the state, but the node can still go back.
		_, err = b.hosts[1].Admin().ImportGroup(ctx, "", bytes.NewReader(export.Bytes()))
		wantRefusal(t, err, flotilla.CodeConflict, "the export needs machine version 2, and the cluster is at 1")

		check(t, b.hosts[1].Admin().FinalizeUpgrade(ctx))
		id, err := b.hosts[1].Admin().ImportGroup(ctx, "", &export)
		check(t, err)
		if state, err := b.hosts[1].Group(id).Query(ctx, nil); !bytes.HasPrefix(state, []byte("-1 ")) {
			t.Errorf("the imported state is %q: %v", state, err)
		}
	})
}

func TestMachineVersionNeedsAVet(t *testing.T) {
	cfg := flotilla.Config{
		Dir:            "data",
		CADir:          "ca",
		NewMachine:     func(flotilla.GroupID) flotilla.StateMachine { return &counter{} },
		MachineVersion: 1,
	}
	if err := cfg.Validate(); !strings.Contains(fmt.Sprint(err), "needs a Vet") {
		t.Errorf("without a Vet: %v", err)
	}
	cfg.Kinds = map[string]flotilla.Kind{markedKind: {New: cfg.NewMachine, Vet: func([]byte) error { return nil }}}
	if err := cfg.Validate(); strings.Contains(fmt.Sprint(err), "needs a Vet") {
		t.Errorf("with the Vet of a kind: %v", err)
	}
}

func TestSalvagedClusterKeepsItsMachineVersion(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		c.play(2)
		c.openAll()
		_, err := c.hosts[1].Group(1).ProposeWait(t.Context(), []byte(newCommand))
		check(t, err)
		c.closeAll()
		cfg := salvage.Config{
			Dirs:    []string{c.DirOf(1)},
			Archive: filepath.Join(c.Dir, "rescue"),
			NewMachine: func(flotilla.GroupID, string) (flotilla.StateMachine, error) {
				return &versions.Counter{Knows: 2}, nil
			},
		}
		for _, cfg.MachineVersion = range []uint32{0, 1} {
			if _, err := salvage.Save(t.Context(), cfg); !errors.Is(err, flotilla.ErrMachineVersion) {
				t.Fatalf("Save at version %d: %v", cfg.MachineVersion, err)
			}
			if _, err := salvage.Open(t.Context(), cfg); !errors.Is(err, flotilla.ErrMachineVersion) {
				t.Fatalf("Open at version %d: %v", cfg.MachineVersion, err)
			}
		}
		cfg.MachineVersion = 2
		_, err = salvage.Save(t.Context(), cfg)
		check(t, err)

		c.Dir = t.TempDir()
		c.play(1)
		c.restore(cfg.Archive)
		if _, err := flotilla.Open(t.Context(), c.config(1)); !errors.Is(err, flotilla.ErrMachineVersion) {
			t.Errorf("the old program: %v", err)
		}
	})
}

func TestNodeThatWasGivenUpCannotFailASurvivor(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.play(1)
		c.openAll()
		c.rollTo(2, 1, 2, 3)
		c.handOver(0, 1)
		sleepFor(t, 200*time.Millisecond)
		c.Cut(3, 1)
		c.Cut(3, 2)
		wantRefusal(t, c.hosts[1].Admin().FinalizeUpgrade(t.Context()), flotilla.CodeConflict, "finalize again")

		// Node 3 has missed the rise, gives up the others, and goes back.
		c.play(1)
		generation := c.hosts[3].View().Identity.Generation
		c.Kill(3)
		check(t, recovery.StoreGone(c.DirOf(3), generation, []flotilla.NodeID{1, 2}))
		c.open(3)
		c.Net.Heal()
		sleepFor(t, 5*time.Second)
		if err := c.hosts[3].Err(); err != nil {
			t.Errorf("the survivor: %v", err)
		}
	})
}

func TestForgottenMachineVersionIsNamedAtOnce(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		c.play(2)
		declare := c.change
		c.change = func(cfg *flotilla.Config) {
			declare(cfg)
			cfg.MachineVersion = 0
		}
		c.openAll()
		_, err := c.hosts[1].Group(1).ProposeWait(testenv.Context(t, time.Minute), []byte(newCommand))
		wantRefusal(t, err, flotilla.CodeBadRequest, "Config.MachineVersion is 0")
	})
}

// During an upgrade the proposer's node calls Vet too, which may keep the command.
func TestVetKeepsNoBufferOfTheCallerDuringAnUpgrade(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.play(1)
		c.openAll()
		sleepFor(t, time.Second)
		c.close(1)
		kept := make(chan []byte, 100)
		c.play(2)
		upgraded := c.change
		c.change = func(cfg *flotilla.Config) {
			upgraded(cfg)
			cfg.Vet = func(command []byte) error {
				kept <- command
				return nil
			}
		}
		g := c.open(1).Group(1)
		c.awaitReady(1)

		buffer := []byte("inc")
		_, err := g.ProposeWait(t.Context(), buffer)
		check(t, err)
		_, err = g.ProposeAsync(t.Context(), buffer).Result()
		check(t, err)
		clear(buffer)
		if len(kept) < 2 {
			t.Fatalf("Vet was called %d times at the proposer", len(kept))
		}
		for range len(kept) {
			if command := <-kept; string(command) != "inc" {
				t.Errorf("the command that Vet has kept has become %q", command)
			}
		}
	})
}

func TestMarkHidesNoOtherVerdict(t *testing.T) {
	one, two, invalid := flotilla.NeedsVersion(1), flotilla.NeedsVersion(2), errors.New("invalid")
	verdicts := map[string]error{
		"usable":  errors.Join(one, fmt.Errorf("wrapped: %w", one)),
		"too new": errors.Join(one, fmt.Errorf("wrapped: %w", errors.Join(one, two))),
		"invalid": fmt.Errorf("%w, %w", one, invalid),
		"both":    errors.Join(two, invalid),
	}
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.play(1)
		c.openAll()
		sleepFor(t, time.Second)
		c.close(1)
		c.play(2)
		upgraded := c.change
		c.change = func(cfg *flotilla.Config) {
			upgraded(cfg)
			cfg.Vet = func(command []byte) error { return verdicts[string(command)] }
		}
		c.open(1)
		c.awaitReady(1)
		sleepFor(t, time.Second)

		// Only node 1 refuses anything: first as the proposer, and then as the leader.
		for _, route := range []struct {
			from, leader flotilla.NodeID
			tooNew       flotilla.Code
		}{{1, 2, flotilla.CodeConflict}, {2, 1, flotilla.CodeNotApplied}} {
			c.handOver(1, route.leader)
			propose := func(command string) error {
				_, err := c.hosts[route.from].Group(1).Propose(t.Context(), []byte(command))
				return err
			}
			wantRefusal(t, propose("too new"), route.tooNew, "needs machine version 2")
			wantRefusal(t, propose("invalid"), flotilla.CodeBadRequest, "invalid")
			wantRefusal(t, propose("both"), flotilla.CodeBadRequest, "invalid")
		}
		_, err := c.hosts[1].Group(1).Propose(t.Context(), []byte("usable"))
		check(t, err)
	})
}

// addKind adds a kind to the program of the nodes that start from now on.
func (c *testCluster) addKind(kind string, declared map[string]uint32) {
	before := c.change
	c.change = func(cfg *flotilla.Config) {
		before(cfg)
		cfg.Kinds[kind] = flotilla.Kind{New: cfg.NewMachine, Vet: cfg.Vet}
		cfg.KindVersions = declared
	}
}

func TestNewKindGetsNoGroupUntilTheUpgradeIsFinalized(t *testing.T) {
	const kind = "audit"
	for name, declared := range map[string]map[string]uint32{"declared": {kind: 2}, "remembered": nil} {
		t.Run(name, func(t *testing.T) {
			simulated(t, 1, func(t *testing.T, c *testCluster) {
				ctx := testenv.Context(t, time.Minute)
				c.play(1)
				c.openAll()
				var export bytes.Buffer
				exportAnywhere(t, c, 1, &export)
				c.play(2)
				c.addKind(kind, declared)
				for range 2 { // the kind is still new at the second start
					c.close(1)
					if declared != nil {
						check(t, os.WriteFile(filepath.Join(c.DirOf(1), "kinds"), []byte("damaged"), 0o600))
					}
					c.open(1)
					c.awaitReady(1)
				}

				admin := c.hosts[1].Admin()
				_, created := admin.CreateGroup(ctx, kind, nil)
				_, several := admin.CreateGroups(ctx, kind, 2)
				_, imported := admin.ImportGroup(ctx, kind, &export)
				_, founded := admin.FoundGroup(ctx, kind, func(io.Writer) error { return nil })
				for _, err := range []error{admin.EnsureGroup(ctx, 9, kind, nil), created, several, imported, founded} {
					wantRefusal(t, err, flotilla.CodeConflict, `the kind "audit" needs machine version 2`)
				}
				check(t, admin.EnsureGroup(ctx, 8, plainKind, nil)) // the old program has this one

				check(t, admin.FinalizeUpgrade(ctx))
				check(t, admin.EnsureGroup(ctx, 9, kind, nil))
			})
		})
	}
}

func TestNewClusterWaitsForTheVersionOfAKind(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.play(2)
		c.addKind("audit", map[string]uint32{"audit": 2})
		first := c.open(1)
		c.open(2)
		c.open(3)
		check(t, first.Admin().EnsureGroup(testenv.Context(t, time.Minute), 9, "audit", nil))
	})
}

func TestKindVersionsAreValidated(t *testing.T) {
	newMachine := func(flotilla.GroupID) flotilla.StateMachine { return &counter{} }
	cfg := flotilla.Config{
		Dir:            "data",
		NewMachine:     newMachine,
		MachineVersion: 1,
		Kinds:          map[string]flotilla.Kind{"audit": {New: newMachine}},
		KindVersions:   map[string]uint32{"audit": 1},
	}
	check(t, cfg.Validate()) // a version that only adds a kind needs no Vet

	cfg.KindVersions = map[string]uint32{"audit": 2, "typo": 1}
	for _, want := range []string{"but MachineVersion is 1", `"typo", which is none`} {
		if err := cfg.Validate(); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
