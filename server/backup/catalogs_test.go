//go:build integration

package backup

import (
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/inside"
)

func TestAFinalizationAloneIsAChangeToSave(t *testing.T) {
	was := catalog.View{Upgraded: true, Finalized: level.Version09}
	now := catalog.View{Upgraded: true, Finalized: level.Version10}
	if catalogsDiffer(&was, &was) || !catalogsDiffer(&was, &now) {
		t.Error("the level does not decide whether the catalog is saved")
	}
}

func TestARestoreToATimeHasTheSettingsOfThatTime(t *testing.T) {
	for name, createsAnother := range map[string]bool{"alone": false, "saved with a new keyspace": true} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, 1, func(t *testing.T, c *cluster) {
				g, admin := c.createBackedUp("a"), inside.Admin(c.nodes[1].host)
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

				if row, _ := c.plannedAt(at).catalog.FindGroup(g); row.Settings.HistorySeconds != 24*60*60 {
					t.Errorf("the restored keyspace has the settings %+v", row.Settings)
				}
			})
		})
	}
}
