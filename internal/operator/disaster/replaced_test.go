//go:build integration

package disaster_test

import (
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/testenv"
)

// loseSuccessor makes the keyspace shop, whose only replica is at the survivor. The two other
// nodes replace it while the survivor is cut off, ship the successor, and are lost.
func (s *site) loseSuccessor() (survivor flotilla.NodeID, gone []flotilla.NodeID, lost ops.LostSuccessor) {
	s.Create("shop")
	testenv.Must(s.t, s.Client().SetKeyspace(s.ctx, "shop", "replication", "1"))
	file := s.exportShop()

	survivor = s.Leader("shop")
	gone = s.runningExcept(survivor)
	s.Isolate(survivor)
	time.Sleep(10 * time.Second)
	lost = s.replaceShop(gone[0], file)

	s.lose(gone...)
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
			result, err := s.recoverWithBucket(disaster.Request{Gone: gone, DryRun: dryRun})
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
