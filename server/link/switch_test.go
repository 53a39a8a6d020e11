package link_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/sys/crashpoint"
	"flotilla/server/link"
)

var despiteWriters = link.SwitchOptions{Quiet: -1}

// switchable runs a test with a keyspace that has caught up with its source.
func switchable(t *testing.T, test func(*testing.T, *testCluster)) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		w.put("a", "1")
		w.follow(link.Options{})
		w.awaitEqual()
		test(t, w)
	})
}

// wantSwitch runs a switch, and requires that exactly these checks fail.
func (w *testCluster) wantSwitch(o link.SwitchOptions, failing ...string) link.SwitchResult {
	w.t.Helper()
	result, err := w.links().Switch(w.t.Context(), w.id(), o)
	var failed []string
	for _, c := range result.Checks {
		if c.Verdict == link.Failed {
			failed = append(failed, c.Name)
		}
	}
	if err != nil || !slices.Equal(failed, failing) || result.Switched != (failing == nil && !o.DryRun) {
		w.t.Fatalf("got %+v, %v; want the failed checks %v", result, err, failing)
	}
	return result
}

// wantWriter requires that only "source" or only "copy" takes writes. Its writes make no revision.
func (w *testCluster) wantWriter(side string) {
	w.t.Helper()
	for name, c := range map[string]etcdClient{"source": w.source, "copy": w.copy} {
		_, err := c.DeleteRange(w.t.Context(), &pb.DeleteRangeRequest{Key: []byte("absent")})
		if (err == nil) != (name == side) {
			w.t.Fatalf("only the %s should take writes, but the %s answers %v", side, name, err)
		}
	}
}

func (w *testCluster) sourceAlarm(action pb.AlarmRequest_AlarmAction, member uint64) []*pb.AlarmMember {
	w.t.Helper()
	r, err := w.source.Alarm(w.t.Context(), &pb.AlarmRequest{
		Action:   action,
		MemberID: member,
		Alarm:    pb.AlarmType_CORRUPT,
	})
	w.ok(r, err)
	return r.Alarms
}

// interrupt runs a switch, in which the leader calls fault after a step.
func (w *testCluster) interrupt(ctx context.Context, step crashpoint.Point, fault func()) error {
	w.t.Helper()
	leader := w.Node(w.Leader("copy")).Links
	leader.AfterStep(func(p crashpoint.Point) {
		if p == step {
			fault()
		}
	})
	defer leader.AfterStep(nil)
	result, err := leader.Switch(ctx, w.id(), despiteWriters)
	w.ok(nil, result.Refusal())
	return err
}

func (w *testCluster) finish(o link.FinishOptions) error {
	_, err := w.links().Finish(w.t.Context(), w.id(), o)
	return err
}

func TestSwitchIsRefusedUntilItsChecksPass(t *testing.T) {
	switchable(t, func(t *testing.T, w *testCluster) {
		o := link.SwitchOptions{Quiet: 3 * time.Second}
		w.wantErrorWith("has not switched", w.finish(link.FinishOptions{Force: true}))
		last := w.put("direct", "1")
		w.sourceAlarm(pb.AlarmRequest_ACTIVATE, 0)
		w.wantSwitch(o, "alarms", "writers")
		w.sourceAlarm(pb.AlarmRequest_DEACTIVATE, 0)
		time.Sleep(2 * o.Quiet)
		w.wantSwitch(link.SwitchOptions{Quiet: o.Quiet, DryRun: true})
		w.wantWriter("source")
		if result := w.wantSwitch(o); result.Final != last {
			t.Errorf("switched at revision %d, want %d", result.Final, last)
		}
		w.ok(nil, w.finish(link.FinishOptions{}))
		w.wantWriter("copy")
	})
}

func TestSwitchTakesOverWhatCameJustBeforeTheFence(t *testing.T) {
	switchable(t, func(t *testing.T, w *testCluster) {
		w.ok(nil, w.interrupt(t.Context(), crashpoint.SwitchBegun, func() {
			w.ok(w.source.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: 7, TTL: 30}))
			w.put("late", "1")
			w.ok(w.source.Compact(t.Context(), &pb.CompactionRequest{Revision: w.put("late", "2")}))
		}))
		_, err := w.copy.Range(t.Context(), &pb.RangeRequest{Key: []byte("a"), Revision: 2})
		w.wantErrorWith("compacted", err)
		w.wantWriter("copy")
		w.awaitEqual()
		r, err := w.copy.LeaseTimeToLive(t.Context(), &pb.LeaseTimeToLiveRequest{ID: 7})
		if err != nil || r.GrantedTTL != 30 || r.TTL < 29 {
			t.Errorf("the lease: %v, %v", r, err)
		}
	})
}

func TestSwitchWithoutTheSourceFencesItWhenItReturns(t *testing.T) {
	switchable(t, func(t *testing.T, w *testCluster) {
		lost := link.SwitchOptions{SourceLost: true}
		w.wantSwitch(lost, "source")
		w.setProxies(hang)
		missed := w.put("missed", "1")
		w.wantSwitch(despiteWriters, "source")
		r := w.wantSwitch(lost)
		if r.Final != missed-1 || r.Revision < 1e9 || !strings.Contains(r.Notes[0], "after revision 2 is missing") {
			t.Errorf("promoted with %+v", r)
		}
		w.awaitProblem(link.Unfenced)
		w.wantErrorWith("not fenced", w.finish(link.FinishOptions{}))
		w.setProxies(pass)
		w.awaitProblem(link.Written)
		w.wantWriter("copy")
	})
}
