//go:build integration

package diskkinds_test

import (
	"os"
	"path/filepath"
	"testing"

	"flotilla"
)

// ownFiles is a journal in a place of the program's own, as a Sized machine.
type ownFiles struct{ flotilla.DiskMachine }

func (ownFiles) StateSize() int64 { return manyCommands * commandBytes }

func TestKindMovesToDiskKindsAndBack(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		own := t.TempDir()
		useOwnFiles := func(node flotilla.NodeID, cfg *flotilla.Config) {
			delete(cfg.DiskKinds, "")
			cfg.OpenMachine = func(id flotilla.GroupID) (flotilla.StateMachine, error) {
				dir := filepath.Join(own, node.String())
				if err := os.MkdirAll(dir, 0o700); err != nil {
					return nil, err
				}
				// Nobody releases such a machine, so it gets a monitor that does not check that.
				m, err := (&monitor{t: t, open: map[string]*journal{}, opens: map[string]int{}}).Open(id, dir)
				return ownFiles{m}, err
			}
		}
		c.change = useOwnFiles
		c.start(3)
		for _, next := range []func(flotilla.NodeID, *flotilla.Config){nil, useOwnFiles, nil} {
			c.write(1, manyCommands)
			c.change = next
			for _, id := range c.Running() {
				c.Restart(id)
				c.awaitState(1)
			}
		}

		// The program's files are outdated by now, so they are no reason to refuse a replacement.
		_, err := c.Node(1).Admin().ForceReplaceGroup(c.ctx(), 1)
		check(t, err)
		for _, id := range c.Running() {
			c.onlyFolder(id, "recovery", 1)
			_, err := os.Stat(filepath.Join(own, id.String(), stateFile))
			check(t, err)
		}
	})
}
