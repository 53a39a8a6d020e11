package diskkinds_test

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
)

func TestNodeKeepsAndMeasuresAMachinesDirectory(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		c.start(3)
		c.write(1, manyCommands)
		for _, id := range c.Running() {
			usage := c.Node(id).DiskUsage()
			if state := int64(manyCommands * commandBytes); usage.Machines < state || usage.Machines > 2*state {
				t.Errorf("node %d counts %d bytes for a state of %d", id, usage.Machines, state)
			}
			if copies, _ := filepath.Glob(filepath.Join(c.Dir(id), "snap", "1", "*.snap")); len(copies) > 0 {
				t.Errorf("node %d has copied the state to %v", id, copies)
			}
		}

		// The directories are now the only place that has the state.
		c.Kill(1)
		c.Stop(2)
		c.Stop(3)
		for id := range flotilla.NodeID(3) {
			if c.machineIn(c.dirOf(id+1, 1)) != nil {
				t.Errorf("node %d has ended without releasing its machine", id+1)
			}
			c.Restart(id + 1)
		}
		c.awaitState(1)
		c.wantNothingAside()
	})
}

func TestDeletionErasesTheDirectory(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		c.start(3)
		group := c.createGroup()
		c.write(group, 3)
		c.Stop(3)
		before := filepath.Join(t.TempDir(), "before")
		check(t, os.CopyFS(before, os.DirFS(c.dirOf(3, group))))
		c.Leader(group)
		check(t, c.Node(1).Admin().DeleteGroup(c.ctx(), group))

		c.Restart(3)
		for _, id := range c.Running() {
			c.eventually("the directory is erased", func() bool { return !c.hasLeftovers(id, group) })
		}

		// A crash may come before the directory is renamed, or after.
		for _, suffix := range []string{"", ".erased"} {
			c.Kill(3)
			check(t, os.CopyFS(c.dirOf(3, group)+suffix, os.DirFS(before)))
			notes := filepath.Join(filepath.Dir(c.dirOf(3, group)), "notes")
			check(t, os.WriteFile(notes, nil, 0o600))
			c.Restart(3)
			if c.hasLeftovers(3, group) {
				t.Errorf("the start has left %q", c.dirOf(3, group)+suffix)
			}
			check(t, os.Remove(notes)) // the node did not make this file, so it is still there
		}
		c.wantNothingAside()
	})
}

func TestReplicaThatMovesAwayIsErasedAfterItsSnapshotIsClosed(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		c.start(3)
		c.write(1, 3)
		leaving := c.follower(1)
		hold := make(chan struct{})
		machine := c.machineIn(c.dirOf(leaving, 1))
		machine.holdWrite.Store(&hold)
		node, ctx := c.Node(leaving), c.ctx()
		go func() { _, _ = node.Group(1).Snapshot(ctx) }() // it fails, because the replica leaves
		c.eventually("the machine is frozen", func() bool { return machine.frozen.Load() > 0 })

		joined := c.Join()
		voters := slices.DeleteFunc(c.Running(), func(id flotilla.NodeID) bool { return id == leaving })
		check(t, c.Node(joined).Admin().PlaceGroup(c.ctx(), 1, voters, nil, 0))
		c.eventually("the replica is being removed", func() bool {
			_, here := node.Replica(1)
			return !here
		})
		time.Sleep(time.Second)
		if !c.hasLeftovers(leaving, 1) {
			t.Error("the directory is erased while a snapshot reads it")
		}
		close(hold)
		c.eventually("the directory is erased", func() bool { return !c.hasLeftovers(leaving, 1) })
		c.wantNothingAside()
		c.Stop(leaving)
		c.awaitState(1)
	})
}

func TestFailedImportLeavesNoDirectory(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		c.change = func(_ flotilla.NodeID, cfg *flotilla.Config) {
			open := func(id flotilla.GroupID, dir string) (flotilla.DiskMachine, error) {
				m, err := c.Open(id, dir)
				return rejecting{m}, err
			}
			cfg.DiskKinds[kind] = flotilla.DiskKind{Open: open}
		}
		c.start(1)
		_, err := c.Node(1).Admin().FoundGroup(c.ctx(), kind, func(w io.Writer) error {
			_, err := io.WriteString(w, "state")
			return err
		})
		if err == nil || c.opensOf(c.dirOf(1, 2)) == 0 {
			t.Fatalf("the import has returned %v after %d calls of Open", err, c.opensOf(c.dirOf(1, 2)))
		}
		c.eventually("the directory is erased", func() bool { return !c.hasLeftovers(1, 2) })
	})
}

type rejecting struct{ flotilla.DiskMachine }

func (rejecting) Restore(flotilla.Index, io.Reader) error { return errors.New("unknown format") }

// claiming is a machine whose state lies outside its directory.
type claiming struct{ flotilla.DiskMachine }

func (claiming) Applied() flotilla.Index { return 7 }

func TestFailedOpenReleasesTheMachines(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		dir := t.TempDir()
		open := func(id flotilla.GroupID, dir string) (flotilla.DiskMachine, error) {
			m, err := c.Open(id, dir)
			if id == 2 {
				m = claiming{m}
			}
			return m, err
		}
		_, err := flotilla.Open(c.ctx(), flotilla.Config{
			Dir:       filepath.Join(dir, "data"),
			CADir:     filepath.Join(dir, "ca"),
			NodeID:    1,
			Bootstrap: true,
			Groups:    2,
			Conn:      listen(t),
			DiskKinds: map[string]flotilla.DiskKind{"": {Open: open}},
		})
		if !errors.Is(err, flotilla.ErrForeignState) || len(c.opens) != 2 || len(c.open) != 0 {
			t.Errorf("Open has returned %v, has opened %v, and has not released %v", err, c.opens, c.open)
		}
	})
}

func TestOptionalInterfacesKeepWorking(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		var comparisons [7]atomic.Int64
		var progress atomic.Int64
		open := func(id flotilla.GroupID, dir string) (flotilla.DiskMachine, error) {
			m, err := c.Open(id, dir)
			compare := comparer{m, &comparisons[id]}
			return []flotilla.DiskMachine{
				1: struct {
					flotilla.DiskMachine
					progressor
				}{m, progressor{&progress}},
				2: concurrent{m},
				3: withContext{concurrent{m}},
				4: struct {
					flotilla.DiskMachine
					comparer
				}{m, compare},
				5: struct {
					concurrent
					comparer
				}{concurrent{m}, compare},
				6: struct {
					withContext
					comparer
				}{withContext{concurrent{m}}, compare},
			}[id], err
		}
		c.change = func(_ flotilla.NodeID, cfg *flotilla.Config) {
			cfg.Groups, cfg.CheckInterval = 6, 2*time.Second
			cfg.DiskKinds[""] = flotilla.DiskKind{Open: open}
		}
		c.start(3)

		for i, want := range slices.Repeat([]string{"1024", "QueryConcurrent", "QueryContext"}, 2) {
			group := flotilla.GroupID(i + 1)
			c.write(group, 1)
			if got, err := c.Node(1).Group(group).QueryWait(c.ctx(), nil); string(got) != want {
				t.Errorf("group %d answers %q, %v; want %q", group, got, err, want)
			}
			if group >= 4 {
				c.eventually("the replicas are compared", func() bool { return comparisons[group].Load() >= 3 })
			}
		}
		if progress.Load() != 3 {
			t.Errorf("Progress was called %d times for 3 machines", progress.Load())
		}
	})
}
