package recovery

import (
	"testing"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

func TestBackupStandsInForAReplicaThatCannotLead(t *testing.T) {
	for shipped, want := range map[wire.Index]string{7: ops.FromBackup, 6: ops.FromNothing} {
		p := groupPlan{GroupRecovery: ops.GroupRecovery{Keyspace: "a", Source: 1, Backup: ops.BackupCopy{Index: shipped}}, err: refusal("damaged"), coveredFrom: 7}
		if p.choose(&catalog.View{}, false); p.From != want {
			t.Errorf("with a backup up to %d it comes from %s", shipped, p.From)
		}
	}
}
