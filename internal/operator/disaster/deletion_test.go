//go:build integration

package disaster_test

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
	"flotilla/server/backup"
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
				s.restoreFromTimeline("shop", g.Backup.Timeline)
			}
		}
		s.expectKey(survivor, "new", "late")
	})
}

// deleteShopInOutage makes the deletion of shop wait, and then cuts off one node, the survivor.
// meanwhile acts through the node at, before the outage of the backup ends. The other nodes are
// then lost, and the result is the request that recovers from that.
func (s *site) deleteShopInOutage(
	meanwhile func(at flotilla.NodeID, operator *client.Client),
) (survivor flotilla.NodeID, _ disaster.Request) {
	admin := s.Client()
	s.exportShop()
	leader := s.Leader("shop")
	metadata, _ := s.Node(leader).Host.Replica(wire.MetadataGroup)
	survivor = s.runningExcept(leader, metadata.Leader)[0]
	settings, err := admin.BackupSettings(s.ctx)
	testenv.Must(s.t, err)

	testenv.Must(s.t, os.Rename(settings.To, settings.To+".away"))
	s.put(survivor, "shop", "late")
	testenv.Must(s.t, admin.DeleteKeyspace(s.ctx, "shop"))
	time.Sleep(100 * time.Millisecond)
	s.Isolate(survivor)

	operator, err := client.Direct(s.NativeConfig(leader, pki.AllRights()))
	testenv.Must(s.t, err)
	defer operator.Close()
	meanwhile(leader, operator)

	testenv.Must(s.t, os.Rename(settings.To+".away", settings.To))
	time.Sleep(time.Minute)
	q := s.lose(s.runningExcept(survivor)...)
	time.Sleep(3 * time.Second) // the survivor notices the deaths
	return survivor, q
}

// expectKept waits for as long as a deletion may take, and fails unless the group is kept then.
func (s *site) expectKept(at flotilla.NodeID, id flotilla.GroupID) {
	s.t.Helper()
	time.Sleep(2 * time.Minute)
	if g, _ := s.Node(at).Host.View().FindGroup(id); !g.IsKept() {
		s.t.Fatalf("group %d is not kept, and has the name %q", id, g.Name)
	}
}

// The survivor believes that the deletion still waits, but the operator has called it off.
func TestARecoveryDeletesNoKeyspaceThatTheLostNodesHadKept(t *testing.T) {
	t.Run("set aside", func(t *testing.T) {
		onSite(t, 3, level.Top, func(t *testing.T, s *site) {
			shop := s.Create("shop")
			survivor, q := s.deleteShopInOutage(func(_ flotilla.NodeID, operator *client.Client) {
				_, err := ops.SetAside.Call(s.ctx, operator, ops.KeyspaceRequest{Keyspace: "shop" + catalog.DeletedSuffix(shop)})
				testenv.Must(t, err)
			})

			_, err := s.recoverWithBucket(q)
			testenv.Must(t, err)
			s.expectKept(survivor, shop)
		})
	})

	t.Run("resumed as a copy", func(t *testing.T) {
		onSite(t, 3, level.Top, func(t *testing.T, s *site) {
			shop := s.Create("shop")
			name := "shop" + catalog.DeletedSuffix(shop)
			survivor, q := s.deleteShopInOutage(func(at flotilla.NodeID, operator *client.Client) {
				testenv.Must(t, operator.SetKeyspaceSuspended(s.ctx, name, false))
				s.put(at, name, "resumed")
			})

			result, err := s.recoverWithBucket(q)
			testenv.Must(t, err)
			s.expectKept(survivor, shop)
			timeline := result.Groups[0].Backup.Timeline
			if advice := "restore " + name + " --life " + timeline + " --as NEW"; !strings.Contains(fmt.Sprint(result.Notes), advice) {
				t.Errorf("the notes are %q", result.Notes)
			}
			s.restoreFromTimeline(name, timeline)
			s.expectKey(survivor, "new", "resumed")
		})
	})
}

// The recovery begins a new timeline, which gets the first shop from the survivor, but not the
// second.
func TestARestoreAfterARecoveryGivesNoKeyspaceThatHadALaterNamesake(t *testing.T) {
	onSite(t, 3, level.Top, func(t *testing.T, s *site) {
		first := s.Create("shop")
		survivor, q := s.deleteShopInOutage(func(at flotilla.NodeID, operator *client.Client) {
			testenv.Must(t, operator.ReuseKeyspaceName(s.ctx, "shop", client.ReuseOptions{KeepCertificates: true}))
			_, err := operator.CreateKeyspace(s.ctx, "shop")
			testenv.Must(t, err)
			s.put(at, "shop", "second")
			testenv.Must(t, operator.DeleteKeyspace(s.ctx, "shop"))
		})
		_, err := s.recoverWithBucket(q)
		testenv.Must(t, err)
		time.Sleep(2 * time.Minute) // the first shop is uploaded to the new timeline

		settings, err := s.Client().BackupSettings(s.ctx)
		testenv.Must(t, err)
		source := backup.Source{URL: settings.To, Timeline: "latest"}
		reader, err := backup.Open(s.ctx, source)
		testenv.Must(t, err)
		defer reader.Close()
		others, err := reader.OtherTimelines(s.ctx)
		testenv.Must(t, err)

		_, err = reader.Restore(s.ctx, "shop", backup.Moment{})
		if !errors.Is(err, backup.ErrNoMoment) || !strings.Contains(err.Error(), "--life "+others[0]) {
			t.Fatalf("the restore ends with %v", err)
		}
		s.restoreFromTimeline("shop", others[0])
		s.expectKey(survivor, "new", "second")

		state, err := reader.RestoreNamesake(s.ctx, "shop", first, backup.Moment{})
		testenv.Must(t, err)
		testenv.Must(t, state.Close())
	})
}
