//go:build integration

package disaster_test

import (
	"os"
	"strings"
	"testing"
	"time"

	"flotilla/internal/format/level"
	"flotilla/internal/testutil/testenv"
)

// The survivor knows that the deletion of shop waits for the backup. The lost nodes have uploaded
// the rest since, and no leader is left that could confirm it.
func TestARecoveryEndsADeletionWhoseWritesTheBackupHas(t *testing.T) {
	onSite(t, 3, level.Top, func(t *testing.T, s *site) {
		shop, admin := s.Create("shop"), s.Client()
		testenv.Must(t, admin.SetKeyspace(s.ctx, "shop", "replication", "1"))
		s.exportShop()
		survivor := s.runningExcept(s.Leader("shop"))[0]
		settings, err := admin.BackupSettings(s.ctx)
		testenv.Must(t, err)

		testenv.Must(t, os.Rename(settings.To, settings.To+".away"))
		s.put(survivor, "shop", "late")
		testenv.Must(t, admin.DeleteKeyspace(s.ctx, "shop"))
		time.Sleep(time.Second)
		s.Isolate(survivor)
		testenv.Must(t, os.Rename(settings.To+".away", settings.To))
		time.Sleep(time.Minute)
		q := s.lose(s.runningExcept(survivor)...)
		time.Sleep(3 * time.Second) // the survivor notices the deaths

		result, err := s.recoverWithBucket(q)
		testenv.Must(t, err)
		if kept := s.Node(survivor).Host.View().NameOf(shop); kept != "" {
			t.Errorf("%s is left", kept)
		}
		if notes := strings.Join(result.Notes, "\n"); !strings.Contains(notes, "it had been deleted, and is removed") {
			t.Errorf("the notes are %q", notes)
		}
		for _, g := range result.Groups {
			if g.Group == shop {
				s.restoreFromLife(g.Backup.Life)
			}
		}
		s.expectKey(survivor, "new", "late")
	})
}
