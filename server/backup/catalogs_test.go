//go:build integration

package backup

import (
	"testing"
	"time"

	"flotilla/internal/format/level"
)

func TestAFinalizationIsSaved(t *testing.T) {
	simulateAt(t, level.Version09, 1, func(t *testing.T, c *cluster) {
		c.createBackedUp("a")
		c.top = level.Top
		c.restartAll()
		c.wait(time.Minute)
		c.raiseTo(level.Version10)
		c.wait(3 * shipInterval)
		saved, err := c.reader().NewestCatalog(t.Context())
		check(t, err)
		if saved.Level() != level.Version10 {
			t.Errorf("the saved catalog has level %d", saved.Level())
		}
	})
}

func TestARestoreToATimeHasTheSettingsOfThatTime(t *testing.T) {
	for name, createsAnother := range map[string]bool{"alone": false, "saved with a new keyspace": true} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, 1, func(t *testing.T, c *cluster) {
				g, admin := c.createBackedUp("a"), c.nodes[1].host.Admin()
				set := func(compaction string) {
					check(t, admin.SetKeyspace(t.Context(), "a", "compaction", compaction))
					c.wait(3 * shipInterval)
				}
				set("24h")
				at := time.Now()
				c.setBucketUp(false)
				if createsAnother {
					c.create("b")
				}
				set("1h")
				c.setBucketUp(true)
				set("2h")

				if row, _ := c.plannedAt(at).catalog.FindGroup(g); row.Wishes.HistorySeconds != 24*60*60 {
					t.Errorf("the restored keyspace has the settings %+v", row.Wishes)
				}
			})
		})
	}
}
