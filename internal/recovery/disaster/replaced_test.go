//go:build integration

package disaster_test

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/recovery/canvass"
	"flotilla/internal/recovery/disaster"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
)

// loseSuccessor makes the keyspace shop, whose only replica is at the survivor. The two other
// nodes replace it while the survivor is cut off, ship the successor, and are lost.
func (s *site) loseSuccessor() (survivor flotilla.NodeID, gone []flotilla.NodeID, lost ops.LostSuccessor) {
	admin := s.Client()
	s.Create("shop")
	testenv.Must(s.t, admin.ConfigureBackup(s.ctx, catalog.Backup{To: s.t.TempDir()}))
	testenv.Must(s.t, admin.SetKeyspace(s.ctx, "shop", "replication", "1"))
	s.put(1, "shop", "early")
	var file bytes.Buffer
	_, err := admin.ExportKeyspace(s.ctx, "shop", &file)
	testenv.Must(s.t, err)
	time.Sleep(time.Minute)

	survivor = s.Leader("shop")
	gone = slices.DeleteFunc(s.Running(), func(id flotilla.NodeID) bool { return id == survivor })
	s.Isolate(survivor)
	time.Sleep(10 * time.Second)
	other, err := client.Direct(s.NativeConfig(gone[0], pki.AllRights()))
	testenv.Must(s.t, err)
	defer other.Close()
	// This operator does not reach the survivor, and so takes it for dead.
	made, err := other.RestoreKeyspace(canvass.Checked(s.ctx), "shop", &file, client.RestoreOptions{Replace: true})
	testenv.Must(s.t, err)
	lost = ops.LostSuccessor{Keyspace: "shop", Group: made.Group, Revision: s.put(gone[0], "shop", "late")}

	time.Sleep(20 * time.Second)
	for _, id := range gone {
		s.Kill(id)
	}
	time.Sleep(3 * time.Second)
	return survivor, gone, lost
}

func TestAKeyspaceWithAQuorumPassesItsLostSuccessor(t *testing.T) {
	onSite(t, 3, level.Top, func(t *testing.T, s *site) {
		survivor, gone, lost := s.loseSuccessor()
		kept := s.put(survivor, "shop", "kept")
		admin := s.Client()
		for _, dryRun := range []bool{true, false} {
			if revision := s.expectKey(survivor, "shop", "kept"); revision != kept {
				t.Fatalf("before the recovery, the revision has gone from %d to %d", kept, revision)
			}
			b := disaster.NewBackup(admin, disaster.BackupOptions{})
			defer b.Close()
			result, err := disaster.Recover(s.ctx, admin, disaster.Request{Gone: gone, DryRun: dryRun, Backup: b})
			testenv.Must(t, err)
			if !strings.Contains(strings.Join(result.Notes, "\n"), "keyspace shop has kept its quorum") {
				t.Errorf("with a dry run %v, the notes are %q", dryRun, result.Notes)
			}
		}

		raised := s.expectKey(survivor, "shop", "kept")
		if raised <= lost.Revision {
			t.Fatalf("shop has revision %d, and a client has seen %d", raised, lost.Revision)
		}
		_, err := ops.RaiseRevision.Call(s.ctx, admin, lost)
		testenv.Must(t, err)
		if revision := s.put(survivor, "shop", "after"); revision != raised+1 {
			t.Errorf("a late order has taken the revision from %d to %d", raised, revision-1)
		}
	})
}

// olderNode is a cluster whose node does not know RaiseRevision.
type olderNode struct{ *client.Client }

func (c olderNode) Command(ctx context.Context, name string, request []byte) ([]byte, error) {
	if name == ops.RaiseRevision.Name {
		name = "a command of a later version"
	}
	return c.Client.Command(ctx, name, request)
}

func TestARevisionThatCannotBeRaisedIsWarnedOf(t *testing.T) {
	for name, top := range map[string]level.Level{"older node": level.Top, "low level": level.Numbered} {
		t.Run(name, func(t *testing.T) {
			onSite(t, 3, top, func(t *testing.T, s *site) {
				_, gone, _ := s.loseSuccessor()
				admin := s.Client()
				var cluster disaster.Cluster = admin
				if top == level.Top {
					cluster = olderNode{admin}
				}
				b := disaster.NewBackup(admin, disaster.BackupOptions{})
				defer b.Close()
				result, err := disaster.Recover(s.ctx, cluster, disaster.Request{Gone: gone, Backup: b})
				if !strings.Contains(strings.Join(result.Notes, "\n"), "restart the clients of keyspace shop") {
					t.Errorf("the notes are %q: %v", result.Notes, err)
				}
			})
		})
	}
}
