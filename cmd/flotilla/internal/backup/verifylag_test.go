package backup

import (
	"strings"
	"testing"
	"time"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

func TestVerifySaysHowFarTheBackupIsBehind(t *testing.T) {
	behind := func(seconds float64) *protocol.KeyspaceBackup {
		return &protocol.KeyspaceBackup{Revision: 2, BehindSeconds: seconds, Shipped: time.Now()}
	}
	for name, c := range map[string]struct {
		mode    string
		backup  *protocol.KeyspaceBackup
		offline bool
		says    string
		fails   bool
	}{
		"up to date":   {mode: "json", backup: behind(0), says: `"behind_seconds":0`},
		"a little":     {backup: behind(7), says: "7s behind the running keyspace, which is at revision 22"},
		"overdue":      {backup: behind(61), says: "FAULT  keyspace shop: the backup is overdue", fails: true},
		"overdue JSON": {mode: "json", backup: behind(61), says: `"overdue":true,"sound":false`, fails: true},
		"stuck": {
			backup: &protocol.KeyspaceBackup{Revision: 2, BehindSeconds: 7, Error: "another cluster beats"},
			says:   "another cluster beats",
			fails:  true,
		},
		"a first copy": {backup: &protocol.KeyspaceBackup{BehindSeconds: 61}, says: "1m1s behind"},
		"no report":    {says: "no leader has said how far the backup of keyspace shop is behind"},
		"offline":      {offline: true, says: "no cluster has reported how far this backup is behind"},
	} {
		var out strings.Builder
		tally := verifyTally{sh: &shell.Shell{Out: &out, Err: &out}, mode: c.mode, reached: map[wire.GroupID]int64{}}
		if !c.offline {
			tally.running = map[wire.GroupID]protocol.KeyspaceStatus{
				3: {Name: "shop", Group: 3, Revision: 22, Backup: c.backup},
			}
		}
		tally.report(backup.Verdict{Name: "shop", Group: 3, ToRevision: 2, Bytes: 1})
		tally.checkLags("")
		err := tally.result()
		if !strings.Contains(out.String(), c.says) || (err != nil) != c.fails {
			t.Errorf("%s: it says %q, and ends with %v", name, out.String(), err)
		}
		if err != nil && exit.Classify(err).Code != exit.Unhealthy {
			t.Errorf("%s: it exits with %d", name, exit.Classify(err).Code)
		}
	}
}

func TestVerifyFailsWhileADeletionWaits(t *testing.T) {
	for name, fails := range map[string]bool{"": true, "shop": true, "shopping": false} {
		var out strings.Builder
		tally := verifyTally{sh: &shell.Shell{Out: &out, Err: &out}, reached: map[wire.GroupID]int64{}}
		tally.running = map[wire.GroupID]protocol.KeyspaceStatus{
			3: {
				Name: "shop-deleted-3", FormerName: "shop", Stage: "deleting",
				Group: 3, Revision: 22, State: protocol.GroupSuspended,
			},
		}
		tally.report(backup.Verdict{Name: "shop", Group: 3, ToRevision: 2, Bytes: 1})
		tally.checkLags(name)
		if err := tally.result(); (err != nil) != fails {
			t.Errorf("%q: it says %q, and ends with %v", name, out.String(), err)
		}
	}
}
