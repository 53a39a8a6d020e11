//go:build integration

package link_test

import (
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/server/link"
)

// A restore or a recovery in the middle of a switch leaves such a copy.
func TestDivergedCopyIsUnservedWhileItsSourceIsFenced(t *testing.T) {
	simulate(t, 1, func(t *testing.T, source *testCluster) {
		w := source.standbySite(1)
		w.putNumbered(w.source, 100, 100, 99)
		w.followFromTwin(func(twin etcdClient) { w.putNumbered(twin, 100, 100, -1) })
		if w.comparison(link.CompareOptions{}).Difference == nil {
			t.Fatal("the comparison has found no difference")
		}
		isUnserved := func() bool { return w.running().Links.Reports()[0].Unserved }

		w.sourceAlarm(pb.AlarmRequest_ACTIVATE, 7)
		w.within(time.Minute, "the fault", isUnserved)
		w.sourceAlarm(pb.AlarmRequest_DEACTIVATE, 7)
		w.within(time.Minute, "the end of the fault", func() bool { return !isUnserved() })
	})
}
