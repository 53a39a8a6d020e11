//go:build integration

package disaster_test

import (
	"fmt"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/link"
)

// The survivor is cut off during the whole switch of a standby, and so takes it for a follower.
func TestRecoveryTakesAMissedSwitchFromTheBackup(t *testing.T) {
	follow := func(c *lagging) {
		source := c.Beside(etcdtest.Options{})
		source.Create("default")
		urls := []string{source.URL(1) + "/keyspace/default"}
		_, err := c.Node(1).Links.Follow(c.t.Context(), "standby", link.Options{Endpoints: urls})
		testenv.Must(c.t, err)
	}
	for name, withoutBackup := range map[string]bool{"with the backup": false, "without it": true} {
		t.Run(name, func(t *testing.T) {
			simulateLagging(t, catalog.Backup{}, follow, func(t *testing.T, c *lagging) {
				ctx := t.Context()
				r, err := ops.Switch.Call(ctx, c.admin, ops.SwitchRequest{Keyspace: "standby", IgnoreWriters: true})
				if err != nil || !r.Switched {
					t.Fatalf("the switch gives %+v, %v", r, err)
				}
				c.put(2, "standby", "late")
				c.loseOthers()
				_, err = c.recover(ctx, disaster.BackupOptions{WithoutBackup: withoutBackup}, false)
				testenv.Must(t, err)

				if !withoutBackup {
					c.expect("standby", "late")
					c.put(1, "standby", "after")
					return
				}
				// This is the known gap.
				kv := pb.NewKVClient(c.Dial(1, "standby"))
				read, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte("late"), Serializable: true})
				testenv.Must(t, err)
				_, err = kv.Put(ctx, &pb.PutRequest{Key: []byte("after")})
				if read.Count != 0 || !strings.Contains(fmt.Sprint(err), "follows a source") {
					t.Errorf("the standby has %v, and a put gives %v", read.Kvs, err)
				}
			})
		})
	}
}
