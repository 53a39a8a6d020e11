//go:build integration

package disaster_test

import (
	"bytes"
	"errors"
	"slices"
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

// exportShop starts the backup, writes the key "early" to the keyspace shop, and exports it.
func (s *site) exportShop() *bytes.Buffer {
	admin := s.Client()
	testenv.Must(s.t, admin.ConfigureBackup(s.ctx, catalog.Backup{To: s.t.TempDir()}))
	s.put(1, "shop", "early")
	var file bytes.Buffer
	_, err := admin.ExportKeyspace(s.ctx, "shop", &file)
	testenv.Must(s.t, err)
	time.Sleep(time.Minute) // the replicas are placed, and the backup has the key
	return &file
}

// replaceShop restores shop in place through one node, and ships the successor with the key "late".
func (s *site) replaceShop(at flotilla.NodeID, file *bytes.Buffer) ops.LostSuccessor {
	operator, err := client.Direct(s.NativeConfig(at, pki.AllRights()))
	testenv.Must(s.t, err)
	defer operator.Close()
	// This operator does not reach the nodes that are cut off, and so takes them for dead.
	made, err := operator.WithoutPreflight().RestoreKeyspace(s.ctx, "shop", file, client.RestoreOptions{Replace: true})
	testenv.Must(s.t, err)
	revision := s.put(at, "shop", "late")
	time.Sleep(20 * time.Second) // the successor is shipped
	return ops.LostSuccessor{Keyspace: "shop", Group: made.Group, Revision: revision}
}

// restoreWithout makes the keyspace shop, and cuts off count of its voters. The other nodes then
// replace it.
func (s *site) restoreWithout(count int) (old flotilla.GroupID, cutOff []flotilla.NodeID) {
	old = s.Create("shop")
	file := s.exportShop()

	view := s.Node(1).Host.View()
	shop, _ := view.FindGroup(old)
	meta, _ := view.FindGroup(wire.MetadataGroup)
	// Group 0 must keep its quorum, so its voters are the last choice.
	spare := slices.DeleteFunc(slices.Clone(shop.Members.Voters), meta.Members.IsVoter)
	others := slices.DeleteFunc(slices.Clone(shop.Members.Voters), func(id flotilla.NodeID) bool {
		return slices.Contains(spare, id)
	})
	cutOff = slices.Concat(spare, others)[:count]
	s.Partition(cutOff...)
	time.Sleep(10 * time.Second) // both sides elect

	s.replaceShop(s.runningExcept(cutOff...)[0], file)
	return old, cutOff
}

func (s *site) runningExcept(nodes ...flotilla.NodeID) []flotilla.NodeID {
	return slices.DeleteFunc(s.Running(), func(id flotilla.NodeID) bool { return slices.Contains(nodes, id) })
}

// recoverWithBucket is `cluster recover` on a machine that can read the backup.
func (s *site) recoverWithBucket(q disaster.Request) (disaster.Result, error) {
	admin := s.Client()
	saved := disaster.NewBackup(admin, disaster.BackupOptions{WithoutBackup: q.WithoutBackup})
	defer saved.Close()
	q.Backup = saved
	return disaster.Recover(s.ctx, admin, q)
}

// restoreFromTimeline is `keyspace restore NAME --life ID --as new`.
func (s *site) restoreFromTimeline(name, timeline string) {
	admin := s.Client()
	settings, err := admin.BackupSettings(s.ctx)
	testenv.Must(s.t, err)
	reader, err := backup.Open(s.ctx, backup.Source{URL: settings.To, Timeline: timeline})
	testenv.Must(s.t, err)
	defer reader.Close()
	state, err := reader.Restore(s.ctx, name, backup.Moment{})
	testenv.Must(s.t, err)
	defer state.Close()

	var file bytes.Buffer
	_, err = state.WriteTo(&file)
	testenv.Must(s.t, err)
	_, err = admin.RestoreKeyspace(s.ctx, "new", &file, client.RestoreOptions{State: true})
	testenv.Must(s.t, err)
}

// The test follows the advice of the refusal, which must keep the writes of both sides.
func TestALostRestoreDeletesNoWriteThatOnlyASurvivorHas(t *testing.T) {
	onSite(t, 5, level.Top, func(t *testing.T, s *site) {
		_, cutOff := s.restoreWithout(2)
		survivor := cutOff[0]
		s.put(survivor, "shop", "acknowledged")
		q := s.lose(s.runningExcept(survivor)...)
		time.Sleep(3 * time.Second) // the survivor notices the deaths

		_, err := s.recoverWithBucket(q)
		incomplete, isIncomplete := errors.AsType[*disaster.IncompleteError](err)
		if !isIncomplete || len(incomplete.Groups) != 1 {
			t.Fatalf("the recovery does not leave shop to the operator: %v", err)
		}
		shop := incomplete.Groups[0]
		if !strings.Contains(shop.Problem, "keyspace restore shop --life "+shop.Backup.Timeline) {
			t.Errorf("the advice is: %s", shop.Problem)
		}

		q.WithoutBackup = true
		_, err = s.recoverWithBucket(q)
		testenv.Must(t, err)
		if revision := s.expectKey(survivor, "shop", "acknowledged"); revision <= shop.Backup.Revision {
			t.Errorf("shop has revision %d, and a client has seen %d", revision, shop.Backup.Revision)
		}

		s.restoreFromTimeline("shop", shop.Backup.Timeline)
		s.expectKey(survivor, "new", "late")
	})
}

// The survivor has taken no write, whether it was cut off alone or with a quorum.
func TestALostRestoreComesBackIfTheBackupHasAll(t *testing.T) {
	for nodes, cutOffCount := range map[int]int{3: 1, 5: 2} {
		onSite(t, nodes, level.Top, func(t *testing.T, s *site) {
			old, cutOff := s.restoreWithout(cutOffCount)
			survivor := cutOff[0]
			q := s.lose(s.runningExcept(survivor)...)
			time.Sleep(3 * time.Second) // the survivor notices the deaths

			_, err := s.recoverWithBucket(q)
			testenv.Must(t, err)
			s.expectKey(survivor, "shop", "late")
			if kept := s.Node(survivor).Host.View().NameOf(old); kept != "" {
				t.Errorf("of %d nodes, %s is left", nodes, kept)
			}
		})
	}
}
