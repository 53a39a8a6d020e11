//go:build integration

package link_test

import (
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/testutil/admintest"
	"flotilla/server/link"
)

func (w *testCluster) awaitUnfenced() {
	w.t.Helper()
	w.within(10*time.Second, "no alarm at the source", func() bool {
		return len(w.sourceAlarm(pb.AlarmRequest_GET, 0)) == 0
	})
}

func TestFailedSwitchLeavesTheSourceWritable(t *testing.T) {
	switchable(t, func(t *testing.T, w *testCluster) {
		abort := func(why string, fault func()) {
			t.Helper()
			w.wantErrorWith(why, w.interrupt(t.Context(), crashpoint.SwitchDrained, fault))
		}
		abort("disarmed", func() { w.sourceAlarm(pb.AlarmRequest_DEACTIVATE, w.report().Link.Attempt) })
		abort("despite the alarm", func() {
			w.sourceAlarm(pb.AlarmRequest_DEACTIVATE, w.report().Link.Attempt)
			w.put("between", "1")
			w.sourceAlarm(pb.AlarmRequest_ACTIVATE, w.report().Link.Attempt)
		})
		abort("users or roles", func() { w.ok(w.source.RoleAdd(t.Context(), &pb.AuthRoleAddRequest{Name: "new"})) })
		abort("another keyspace", func() { w.sourceAlarm(pb.AlarmRequest_ACTIVATE, 42) })
		if len(w.sourceAlarm(pb.AlarmRequest_DEACTIVATE, 42)) != 1 {
			t.Error("the abort has lifted a foreign alarm")
		}

		w.ok(w.source.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 3}))
		abort("shortest TTL", func() { time.Sleep(2 * time.Second) })
		w.wantWriter("source")

		abort("may still be fenced", func() { w.setProxies(refuse) })
		w.awaitProblem(link.StillFenced)
		w.wantErrorWith("alarm list", w.links().Settle(t.Context(), w.id()))
		w.setProxies(pass)
		w.awaitUnfenced()
		w.wantSwitch(despiteWriters)
		w.wantWriter("copy")
	})
}

// A suspension can cross a switch, whose alarm may arrive at any later time.
func TestSuspendedKeyspaceSettlesItsSwitches(t *testing.T) {
	switchable(t, func(t *testing.T, w *testCluster) {
		w.ok(nil, admintest.Of(w.running().Host).Lifecycle.SetSuspended(t.Context(), "copy", true))
		time.Sleep(5 * time.Second) // simulated time, in which the link's runner stops
		begin := func(attempt uint64) {
			change := linkwire.Change{Step: linkwire.Begin, Attempt: attempt}
			w.ok(w.running().Host.Group(w.id()).Propose(t.Context(), change.Command()))
		}
		w.sourceAlarm(pb.AlarmRequest_ACTIVATE, 1)
		begin(1)
		w.ok(nil, w.links().Settle(t.Context(), w.id()))
		written := w.put("after", "1")

		begin(2)
		time.Sleep(5 * time.Second)
		w.sourceAlarm(pb.AlarmRequest_ACTIVATE, 2)
		w.awaitUnfenced()
		if got := w.machineOf("copy").Summary().Revision; got >= written {
			t.Errorf("the suspended keyspace has copied revision %d", got)
		}

		w.setProxies(refuse)
		begin(3)
		w.wantErrorWith("alarm list", w.links().Settle(t.Context(), w.id()))
		_, err := w.links().Switch(t.Context(), w.id(), despiteWriters)
		w.wantErrorWith("suspended", err)
	})
}

func TestKeyspaceThatIsSetAsideLiftsALateAlarm(t *testing.T) {
	switchable(t, func(t *testing.T, w *testCluster) {
		id, admin := w.id(), admintest.Of(w.running().Host)
		begin := linkwire.Change{Step: linkwire.Begin, Attempt: 1}
		w.ok(w.running().Host.Group(id).Propose(t.Context(), begin.Command()))
		w.within(time.Second, "the abort", func() bool { return w.report().Link.State == linkwire.Following })
		w.ok(admin.Lifecycle.SetAside(t.Context(), "copy"))
		time.Sleep(5 * time.Second) // simulated time, in which the link's runner stops

		w.sourceAlarm(pb.AlarmRequest_ACTIVATE, 1)
		w.awaitUnfenced()
		w.ok(nil, w.links().Settle(t.Context(), id))
	})
}

func TestAbandonedSwitchIsAbortedAndItsLateAlarmLifted(t *testing.T) {
	switchable(t, func(t *testing.T, w *testCluster) {
		for id := range uint64(linkwire.MaxUnlifted) {
			w.ok(w.running().Host.Group(w.id()).Propose(
				t.Context(), linkwire.Change{Step: linkwire.Begin, Attempt: id + 1}.Command(),
			))
			w.within(time.Second, "the abort", func() bool { return w.report().Link.State == linkwire.Following })
		}
		w.wantErrorWith("aborted", w.interrupt(t.Context(), crashpoint.SwitchFenced, func() {
			time.Sleep(5 * time.Second)
		}))
		time.Sleep(5 * time.Second)
		w.sourceAlarm(pb.AlarmRequest_ACTIVATE, 2)
		w.awaitUnfenced()
		w.wantWriter("source")
	})
}

func TestDeletionDuringASwitchUnfencesTheSource(t *testing.T) {
	switchable(t, func(t *testing.T, w *testCluster) {
		w.wantErrorWith("aborted", w.interrupt(t.Context(), crashpoint.SwitchFenced, func() {
			_, err := w.running().Host.Admin().RestoreKeyspace(
				t.Context(),
				"copy",
				strings.NewReader(""),
				flotilla.RestoreOptions{Replace: true},
			)
			w.wantErrorWith("follow", err)
			w.ok(nil, w.running().Host.Admin().DeleteKeyspace(t.Context(), "copy"))
			time.Sleep(time.Second)
		}))
		w.put("a", "2")
	})
}

func TestFenceIsWatchedAfterTheSwitch(t *testing.T) {
	switchable(t, func(t *testing.T, w *testCluster) {
		fence := w.wantSwitch(despiteWriters).Fence
		time.Sleep(time.Second)
		w.sourceAlarm(pb.AlarmRequest_DEACTIVATE, fence)
		w.awaitProblem(link.Disarmed)
		w.wantWriter("copy")
		w.wantCheck(w.wantSwitch(link.SwitchOptions{}), "fence", link.Warned, "fenced again")
		if troubles := w.report().Troubles; len(troubles) > 0 {
			t.Errorf("after a repeated switch: %v", troubles)
		}
		w.sourceAlarm(pb.AlarmRequest_DEACTIVATE, fence)
		w.put("stray", "1")
		w.awaitProblem(link.Written)
		w.wantWriter("copy")
		w.setProxies(refuse)
		w.wantErrorWith("revisions 3 to 3", w.finish(link.FinishOptions{}))
		w.ok(nil, w.finish(link.FinishOptions{Force: true}))
	})
}

func TestKeyspaceThatTakesNoWritesLeavesItsSourceUnfenced(t *testing.T) {
	switchable(t, func(t *testing.T, w *testCluster) {
		ctx, fence := t.Context(), w.wantSwitch(despiteWriters).Fence
		disarm := func() {
			t.Helper()
			w.sourceAlarm(pb.AlarmRequest_DEACTIVATE, fence)
			time.Sleep(10 * time.Second) // several rounds of the watch
			w.ok(w.source.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("absent")}))
		}
		own := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: 9, Alarm: pb.AlarmType_CORRUPT}
		w.ok(w.copy.Alarm(ctx, own))
		disarm()
		w.wantErrorWith("fenced itself", w.finish(link.FinishOptions{}))
		own.Action = pb.AlarmRequest_DEACTIVATE
		w.ok(w.copy.Alarm(ctx, own))
		w.wantSwitch(link.SwitchOptions{})
		w.wantWriter("copy")

		w.ok(nil, admintest.Of(w.running().Host).Lifecycle.SetSuspended(ctx, "copy", true))
		time.Sleep(time.Second) // the runner ends
		disarm()
	})
}

func TestClientThatStaysAtAFencedKeyspaceLosesItsLease(t *testing.T) {
	switchable(t, func(t *testing.T, w *testCluster) {
		renew := func(c etcdClient) error {
			stream, err := c.LeaseKeepAlive(t.Context())
			w.ok(stream, err)
			w.ok(nil, stream.Send(&pb.LeaseKeepAliveRequest{ID: 7}))
			r, err := stream.Recv()
			if err == nil && r.TTL != 10 {
				t.Errorf("got %v", r)
			}
			return err
		}
		w.ok(w.source.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: 7, TTL: 10}))
		// the lease outlasts the abort only because the switch renews it
		time.Sleep(8 * time.Second)
		w.wantErrorWith("aborted", w.interrupt(t.Context(), crashpoint.SwitchFenced, func() {
			w.wantErrorWith("corrupt", renew(w.source))
			time.Sleep(4 * time.Second)
		}))
		time.Sleep(time.Second) // a lease that was due would expire now
		w.ok(nil, renew(w.source))
		w.wantSwitch(despiteWriters)
		w.wantErrorWith("corrupt", renew(w.source))
		w.ok(nil, renew(w.copy))
	})
}
