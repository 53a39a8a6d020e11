//go:build integration

package disaster_test

import (
	"os"
	"strings"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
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

// The survivor believes that the deletion still waits, but the operator has called it off.
func TestARecoveryDeletesNoKeyspaceThatTheLostNodesHadKept(t *testing.T) {
	onSite(t, 3, level.Top, func(t *testing.T, s *site) {
		shop, admin := s.Create("shop"), s.Client()
		name := "shop" + catalog.DeletedSuffix(shop)
		s.exportShop()
		leader := s.Leader("shop")
		survivor := s.runningExcept(leader)[0]
		settings, err := admin.BackupSettings(s.ctx)
		testenv.Must(t, err)

		testenv.Must(t, os.Rename(settings.To, settings.To+".away"))
		s.put(survivor, "shop", "late")
		testenv.Must(t, admin.DeleteKeyspace(s.ctx, "shop"))
		time.Sleep(time.Second)
		s.Isolate(survivor)
		time.Sleep(10 * time.Second) // the others elect leaders

		operator, err := client.Direct(s.NativeConfig(leader, pki.AllRights()))
		testenv.Must(t, err)
		defer operator.Close()
		testenv.Must(t, operator.SetKeyspaceSuspended(s.ctx, name, false))
		s.put(leader, name, "resumed")
		testenv.Must(t, os.Rename(settings.To+".away", settings.To))
		time.Sleep(time.Minute)
		q := s.lose(s.runningExcept(survivor)...)
		time.Sleep(3 * time.Second) // the survivor notices the deaths

		_, err = s.recoverWithBucket(q)
		if s.Node(survivor).Host.View().NameOf(shop) != name {
			t.Fatalf("%s is deleted", name)
		}
		if err == nil || !strings.Contains(err.Error(), "flotilla keyspace set-aside "+name) {
			t.Fatalf("the recovery ends with %v", err)
		}

		_, err = ops.SetAside.Call(s.ctx, s.Client(), ops.KeyspaceRequest{Keyspace: name})
		testenv.Must(t, err)
		result, err := s.recoverWithBucket(q)
		testenv.Must(t, err)
		if kept, _ := s.Node(survivor).Host.View().FindGroup(shop); !kept.IsKept() {
			t.Errorf("the catalog has %+v", kept)
		}
		s.restoreFromLife(result.Groups[0].Backup.Life)
		s.expectKey(survivor, "new", "resumed")
	})
}
