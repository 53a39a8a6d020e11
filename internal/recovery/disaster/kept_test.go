//go:build integration

package disaster_test

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/format/level"
	"flotilla/internal/recovery/canvass"
	"flotilla/internal/recovery/disaster"
	"flotilla/internal/status/findings"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// restoreWithout makes the keyspace shop, and cuts off count of its voters. The other nodes then
// restore it in place, and ship the successor with the key "late".
func (s *site) restoreWithout(count int) (old flotilla.GroupID, cutOff []flotilla.NodeID) {
	admin := s.Client()
	old = s.Create("shop")
	testenv.Must(s.t, admin.ConfigureBackup(s.ctx, catalog.Backup{To: s.t.TempDir()}))
	s.put(1, "shop", "early")
	var file bytes.Buffer
	_, err := admin.ExportKeyspace(s.ctx, "shop", &file)
	testenv.Must(s.t, err)
	time.Sleep(time.Minute)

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
	time.Sleep(10 * time.Second)

	at := s.runningExcept(cutOff...)[0]
	operator, err := client.Direct(s.NativeConfig(at, pki.AllRights()))
	testenv.Must(s.t, err)
	defer operator.Close()
	_, err = operator.RestoreKeyspace(canvass.Checked(s.ctx), "shop", &file, client.RestoreOptions{Replace: true})
	testenv.Must(s.t, err)
	s.put(at, "shop", "late")
	time.Sleep(20 * time.Second)
	return old, cutOff
}

func (s *site) runningExcept(nodes ...flotilla.NodeID) []flotilla.NodeID {
	return slices.DeleteFunc(s.Running(), func(id flotilla.NodeID) bool { return slices.Contains(nodes, id) })
}

// recoverAlone loses all other nodes, and recovers the cluster with its backup in one command.
func (s *site) recoverAlone(survivor flotilla.NodeID) {
	q := s.lose(s.runningExcept(survivor)...)
	time.Sleep(3 * time.Second)
	b := disaster.NewBackup(s.Client(), disaster.BackupOptions{})
	defer b.Close()
	q.Backup = b
	s.recover(q)
}

func TestALostRestoreDoesNotDeleteWritesThatOnlyASurvivorHas(t *testing.T) {
	onSite(t, 5, level.Top, func(t *testing.T, s *site) {
		old, cutOff := s.restoreWithout(2)
		survivor := cutOff[0]
		s.put(survivor, "shop", "acknowledged")
		s.recoverAlone(survivor)
		s.expectKey(survivor, "shop", "late")

		kept := s.Node(survivor).Host.View().NameOf(old)
		if !catalog.IsReplaced(kept, old) {
			t.Fatalf("the group with the acknowledged write is called %q", kept)
		}
		admin := s.Client()
		isWarning := func(f protocol.Finding) bool { return f.Code == findings.ReplacedKept.Code }
		s.until("the warning", func(ctx context.Context) error {
			st, err := admin.Survey(ctx)
			if err == nil && !slices.ContainsFunc(st.Findings, isWarning) {
				return errors.New("it is missing")
			}
			return err
		})
		_, err := admin.CopyKeyspace(s.ctx, kept, "look", 0)
		testenv.Must(t, err)
		s.expectKey(survivor, "look", "acknowledged")
	})
}

// The survivor lacks the old keyspace's retirement, which the backup has.
func TestALostRestoreLeavesNothingBehindIfTheBackupHasAll(t *testing.T) {
	onSite(t, 3, level.Top, func(t *testing.T, s *site) {
		old, cutOff := s.restoreWithout(1)
		s.recoverAlone(cutOff[0])
		s.expectKey(cutOff[0], "shop", "late")
		if kept := s.Node(cutOff[0]).Host.View().NameOf(old); kept != "" {
			t.Errorf("%s is left", kept)
		}
	})
}
