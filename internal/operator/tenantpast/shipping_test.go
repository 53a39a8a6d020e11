package tenantpast

import (
	"testing"
	"time"

	"flotilla/client/protocol"
)

func TestOnlyTheLiveRevisionShowsThatTheBackupIsComplete(t *testing.T) {
	recorded, asked := time.Unix(1000, 0), time.Unix(5000, 0)
	// The backup was stopped at revision 7, and started again a second ago.
	restarted := protocol.KeyspaceStatus{Group: 2, Backup: &protocol.KeyspaceBackup{BehindSeconds: 1}}
	for name, c := range map[string]struct {
		Shipping
		want time.Time
	}{
		"written meanwhile": {Shipping{restarted, 9, asked}, recorded},
		"idle meanwhile":    {Shipping{restarted, 7, asked}, asked},
		"no leader":         {Shipping{status: restarted}, recorded},
		"another group":     {Shipping{protocol.KeyspaceStatus{Group: 3}, 1, asked}, recorded},
	} {
		if got, err := c.complete(2, 7, recorded); err != nil || !got.Equal(c.want) {
			t.Errorf("%s: complete up to %v, %v", name, got, err)
		}
	}
}
