//go:build integration

package backup_test

import (
	"context"
	"io"
	"os"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/inside"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/ship"
)

// The coordinator stops first, so its successor has later log indexes of group 0.
func TestRecoveryThatLosesNothingKeepsTheTimeline(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		early := c.writeAndExpect(g, "early")
		// The last change of the catalog is followed by an empty entry.
		meta, _ := c.nodes[1].Host.Replica(wire.MetadataGroup)
		leader := c.nodes[meta.Leader]
		check(t, inside.Admin(leader.Host).SetKeyspaceOpen(t.Context(), "a", true))
		_, err := leader.Host.Group(wire.MetadataGroup).Export(t.Context(), io.Discard)
		check(t, err)
		c.wait(2 * contents.ShipInterval)

		survivor := leader.Host.NodeID()
		gone := []flotilla.NodeID{survivor%3 + 1, (survivor+1)%3 + 1}
		c.kill(survivor)
		each(gone, c.kill)
		c.Start(gone...) // They remember nothing that is only in memory.
		c.writeAndExpect(g, "late")
		c.wait(3 * contents.ShipInterval)
		c.killAll()
		c.Start(survivor)
		c.recoverWithout(gone)

		s := c.nodes[survivor]
		if view := s.Host.View(); view.Backup().Timeline != "" || !s.Reconciler.IsReconciled(view) || c.findings() != nil {
			t.Errorf("the backup is in life %q, with the findings %v", view.Backup().Timeline, c.findings())
		}
		c.expect("a", contents.Moment{Time: early.time}, early)
	})
}

func TestCatalogIsSavedAgainUnlessTheNewestIsTheSame(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.createBackedUp("a")
		s, to, ctx := c.nodes[1], c.openTarget(), t.Context()
		for name, outdate := range map[string]func(context.Context) error{
			"a change": func(ctx context.Context) error { return inside.Admin(s.Host).SetKeyspaceOpen(ctx, "a", true) },
			"a snapshot without a digest": func(ctx context.Context) error {
				_, err := s.Saver.SaveGroup(ctx, to, wire.MetadataGroup)
				return err
			},
			"damage": func(ctx context.Context) error {
				newest, _, err := c.reader().Stored().NewestSnapshot(ctx, wire.MetadataGroup)
				check(t, err)
				file := c.source.URL + "/" + newest.Object.Key
				stored, err := os.ReadFile(file)
				check(t, err)
				return os.WriteFile(file, slices.Concat([]byte{^stored[0]}, stored[1:]), 0o600)
			},
		} {
			c.wait(time.Second)
			check(t, s.Saver.UploadCatalog(ctx, to, s.Host.View()))
			if _, found := ship.FindCatalog(ctx, to, s.Host.View()); !found {
				t.Fatal("the catalog is not recognized")
			}
			c.wait(time.Millisecond)
			check(t, outdate(ctx))
			if _, found := ship.FindCatalog(ctx, to, s.Host.View()); found {
				t.Errorf("the catalog counts as saved after %s", name)
			}
		}
	})
}
