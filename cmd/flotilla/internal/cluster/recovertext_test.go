package cluster

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/disaster"
	"flotilla/raft/wire"
)

func TestARecoveryOfManyTenantsShowsThoseThatNeedAttention(t *testing.T) {
	var r disaster.Result
	for id := range wire.GroupID(1000) {
		r.Groups = append(r.Groups, ops.GroupRecovery{
			Group:    id,
			Keyspace: fmt.Sprint("shop-", id),
			From:     ops.FromSurvivor,
			Source:   1,
			KeptUpTo: 7,
		})
	}

	for i := range 100 {
		r.Groups[i].From = ops.FromBackup
	}
	r.Groups[900].Problem = "its disk is full"
	short := recoveryText(&r, true, false)
	for _, want := range []string{
		"899 back from a survivor, 100 back from the backup, 1 NOT back",
		"shop-900",
		"its disk is full",
		"980 groups are not shown",
	} {
		if !strings.Contains(short, want) || strings.Count(short, "\n") > 40 {
			t.Fatalf("want %q in at most 40 lines:\n%s", want, short)
		}
	}

	encoded, _ := json.Marshal(reportOf(&r))
	for _, whole := range []string{recoveryText(&r, false, true), string(encoded)} {
		if n := strings.Count(whole, "writes after entry 7"); n != 899 {
			t.Errorf("%d tenants say what they may lack", n)
		}
	}
}

func TestThePlanSaysThatAReplacedKeyspaceIsDeleted(t *testing.T) {
	for name, deleted := range map[string]bool{"shop": false, "shop-replaced-7": true} {
		g := ops.GroupRecovery{Keyspace: name, From: ops.FromBackup, Backup: ops.BackupCopy{Name: "shop"}}
		if text := missingInGroup(&g); strings.Contains(text, "deleted") != deleted {
			t.Errorf("%s: %s", name, text)
		}
	}
}

func TestThePlanWarnsBeforeALostSuccessorReplacesASurvivor(t *testing.T) {
	for saved, warns := range map[wire.GroupID]bool{7: false, 8: true} {
		g := ops.GroupRecovery{
			Group:     7,
			Keyspace:  "shop",
			Survivors: []wire.NodeID{5},
			From:      ops.FromBackup,
			Backup:    ops.BackupCopy{Name: "shop", Group: saved},
		}
		text := missingInGroup(&g)
		if strings.Contains(text, "the survivors' own keyspace") != warns {
			t.Errorf("with a copy of group %d: %s", saved, text)
		}
	}
}

func TestPlanSaysHowToGetTheLaterWritesOfAKeptKeyspace(t *testing.T) {
	g := ops.GroupRecovery{Group: 2, Keyspace: "a-replaced-2", From: ops.FromSurvivor, Source: 1}
	g.Backup = ops.BackupCopy{Ahead: true, Name: "a", Group: 2, Timeline: "f0", Time: 1500}
	const want = "`flotilla keyspace restore a --life f0 --group 2 --as a-backup-2`"
	if got := missingInGroup(&g); !strings.Contains(got, want) {
		t.Errorf("want %s in: %s", want, got)
	}
}

func TestPlanTellsAWaitingDeletionFromAReplacedKeyspace(t *testing.T) {
	for name, want := range map[string]string{"a-deleted-2": "its deletion has waited", "a-replaced-2": "a restore has"} {
		g := ops.GroupRecovery{Group: 2, Keyspace: name, From: ops.FromBackup}
		g.Backup = ops.BackupCopy{Ahead: true, Name: "a", Group: 2}
		if got := missingInGroup(&g); !strings.Contains(got, want) {
			t.Errorf("want %q in: %s", want, got)
		}
		// An ordinary keyspace may have such a name too.
		g.Backup.Name = name
		if got := missingInGroup(&g); strings.Contains(got, "the keyspace itself") {
			t.Errorf("a keyspace that is restored lacks: %s", got)
		}
	}
}
