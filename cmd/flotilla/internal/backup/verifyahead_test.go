package backup

import (
	"errors"
	"testing"
	"testing/synctest"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// The keyspace was hashed at index 10, and its backup reaches index 20.
func TestVerifyFailsForWritesThatTheKeyspaceNeverHad(t *testing.T) {
	for name, c := range map[string]struct {
		// applied has the leader's index at each survey. The last one stays.
		applied []wire.Index
		state   string
		fails   bool
	}{
		"a clone has written":    {[]wire.Index{12}, protocol.GroupOK, true},
		"it is busy":             {[]wire.Index{20}, protocol.GroupOK, false},
		"a survey is outdated":   {[]wire.Index{12, 12, 25}, protocol.GroupOK, false},
		"it has lost its quorum": {[]wire.Index{12}, protocol.GroupLeaderless, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				surveys := 0
				ahead := aheadCheck{survey: func() (protocol.Status, error) {
					atLeader := c.applied[min(surveys, len(c.applied)-1)]
					replicas := []protocol.ReplicaStatus{{Applied: 10}, {Applied: atLeader}}
					shop := protocol.KeyspaceStatus{Group: 3, State: c.state, Backup: &protocol.KeyspaceBackup{}}
					surveys++
					return protocol.Status{
						Groups:    []protocol.GroupStatus{{ID: 3, Applied: 10, Replicas: replicas}},
						Keyspaces: []protocol.KeyspaceStatus{shop},
					}, nil
				}}
				v := backup.Verdict{Name: "shop", Group: 3, End: 20, Live: true}
				v = ahead.judge(t.Context(), v, 10)
				if errors.Is(v.Err, backup.ErrDiffers) != c.fails || v.Live == c.fails {
					t.Errorf("the verdict is %+v", v)
				}
			})
		})
	}
}
