//go:build integration

package backup_test

import (
	"testing"
	"time"

	"flotilla/internal/inside"
	"flotilla/server/backup/internal/contents"
)

func TestARestoreToATimeHasTheSettingsOfThatTime(t *testing.T) {
	for name, createsAnother := range map[string]bool{"alone": false, "saved with a new keyspace": true} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, 1, func(t *testing.T, c *cluster) {
				g, admin := c.createBackedUp("a"), inside.Admin(c.nodes[1].Host)
				set := func(compaction string) {
					check(t, admin.SetKeyspace(t.Context(), "a", "compaction", compaction))
					c.wait(3 * contents.ShipInterval)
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

				if row, _ := c.plannedAt(at).Catalog.FindGroup(g); row.Settings.HistorySeconds != 24*60*60 {
					t.Errorf("the restored keyspace has the settings %+v", row.Settings)
				}
			})
		})
	}
}
