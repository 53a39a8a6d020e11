package source_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"flotilla/internal/util/budget"
	"flotilla/server/link/source"
)

func simulated(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
}

func TestCallsSkipAFaultyMember(t *testing.T) {
	for name, fault := range map[string]struct {
		cause func(*fake)
		kind  source.Kind
	}{
		"dead":       {func(f *fake) { f.server.Stop() }, source.Unreachable},
		"hung":       {func(f *fake) { f.on("", hang) }, source.Unreachable},
		"leaderless": {func(f *fake) { f.on("", refuse(rpctypes.ErrGRPCNoLeader)) }, source.NoLeader},
		"replaced":   {func(f *fake) { f.on("", answerAs(8)) }, source.Replaced},
	} {
		simulated(t, name, func(t *testing.T) {
			fakes, c := fakeSource(t, 3, source.Config{})
			check(t, errOf(c.Identify(t.Context())))
			fault.cause(fakes[0])
			time.Sleep(time.Minute)
			began := time.Now()
			for range 5 {
				check(t, put(t.Context(), c, "k", 1).Err)
			}

			if took := time.Since(began); took > 3*time.Second {
				t.Errorf("five writes took %v", took)
			}
			fault.cause(fakes[1])
			fault.cause(fakes[2])
			began = time.Now()
			wantError(t, errOf(c.Revision(t.Context())), fault.kind, "127.0.0.1")
			if time.Since(began) > 10*time.Second {
				t.Errorf("the error took %v", time.Since(began))
			}

			r := put(t.Context(), c, "k", 1)
			if r.Outcome != source.NotSent || c.Fence(t.Context(), 1) == nil {
				t.Errorf("without a member: %+v", r)
			}
			if n := fakes[0].count("Put") + fakes[0].count("Alarm"); n > 0 {
				t.Errorf("the faulty member got %d writes", n)
			}
		})
	}
}

func TestForwardRepeatsOnlyWhatHadNoEffect(t *testing.T) {
	for name, want := range map[string]struct {
		first   handler // nil stands for a crash
		outcome source.Outcome
		repeats int
	}{
		"done":           {answerAs(fakeClusterID), source.Done, 0},
		"no leader":      {refuse(rpctypes.ErrGRPCNoLeader), source.Done, 1},
		"fenced":         {refuse(rpctypes.ErrGRPCCorrupt), source.Fenced, 0},
		"no such lease":  {refuse(rpctypes.ErrGRPCLeaseNotFound), source.Rejected, 0},
		"timed out":      {refuse(rpctypes.ErrGRPCTimeout), source.Unknown, 0},
		"leader changed": {refuse(rpctypes.ErrGRPCLeaderChanged), source.Unknown, 0},
		"hung":           {hang, source.Unknown, 0},
		"crashed":        {nil, source.Unknown, 0},
		"other cluster":  {answerAs(8), source.Unknown, 0},
		"huge response":  {answer(&pb.PutResponse{PrevKv: &mvccpb.KeyValue{Value: make([]byte, 1<<20)}}), source.Unknown, 0},
	} {
		simulated(t, name, func(t *testing.T) {
			fakes, c := fakeSource(t, 2, source.Config{Account: budget.New(2 << 20).Account()})
			fakes[0].on("Put", want.first)
			if want.first == nil {
				fakes[0].on("Put", func(s grpc.ServerStream) error {
					go fakes[0].server.Stop()
					return hang(s)
				})
			}
			r := put(t.Context(), c, "k", 1)
			sent := fakes[0].count("Put") + fakes[1].count("Put")
			if r.Outcome != want.outcome || sent != 1+want.repeats || r.Err == nil && r.Revision != 42 {
				t.Errorf("sent %d times: %+v; want the outcome %d", sent, r, want.outcome)
			}
		})
	}
	simulated(t, "cancelled", func(t *testing.T) {
		fakes, c := fakeSource(t, 1, source.Config{})
		ctx, cancel := context.WithCancel(t.Context())
		fakes[0].on("Put", func(s grpc.ServerStream) error {
			cancel()
			return hang(s)
		})
		if r := put(ctx, c, "k", 1); r.Outcome != source.Unknown {
			t.Errorf("got %+v", r)
		}
	})
}

func TestServersThatCannotBeFollowedAreNamed(t *testing.T) {
	for name, server := range map[string]struct {
		method string
		answer handler
	}{
		"it is kine":  {"MemberList", answer(&pb.MemberListResponse{Header: &pb.ResponseHeader{}, Members: []*pb.Member{{Name: "kine"}}})},
		"gRPC proxy":  {"MemberList", answer(&pb.MemberListResponse{Members: []*pb.Member{{Name: "host"}}})},
		"etcd 3.3.27": {"Status", answer(&pb.StatusResponse{Version: "3.3.27"})},
	} {
		simulated(t, name, func(t *testing.T) {
			fakes, c := fakeSource(t, 1, source.Config{})
			fakes[0].on(server.method, server.answer)
			wantError(t, errOf(c.Identify(t.Context())), source.Unsupported, name)
		})
	}
	simulated(t, "two clusters", func(t *testing.T) {
		fakes, c := fakeSource(t, 2, source.Config{})
		fakes[1].on("", answerAs(8))
		wantError(t, errOf(c.Identify(t.Context())), source.Unsupported, "different clusters")
	})
}

func TestWatchDeliversWholeRevisionsWithinItsAccount(t *testing.T) {
	event := []*mvccpb.Event{{Kv: &mvccpb.KeyValue{Key: []byte("k"), Value: make([]byte, 150<<10)}}}
	part := &pb.WatchResponse{Events: event, Fragment: true}
	end := &pb.WatchResponse{Events: event}
	for _, peers := range []string{"https", "quic"} {
		simulated(t, peers, func(t *testing.T) {
			account := budget.New(2 << 20).Account()
			etcdsPolicy := grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second})
			fakes, c := fakeSource(t, 1, source.Config{Account: account}, etcdsPolicy)
			fakes[0].on("MemberList", answer(&pb.MemberListResponse{
				Header:  &pb.ResponseHeader{ClusterId: fakeClusterID},
				Members: []*pb.Member{{PeerURLs: []string{peers + "://a"}}},
			}))
			fakes[0].on("Watch", func(s grpc.ServerStream) error {
				var r pb.WatchRequest
				if err := s.RecvMsg(&r); err != nil || r.GetCreateRequest().Fragment != (peers == "quic") {
					t.Errorf("the request is %v, %v", &r, err)
				}
				_ = s.SendMsg(&pb.WatchResponse{Created: true})
				time.Sleep(10 * time.Minute)
				return answer(&pb.WatchResponse{}, part, end, part, part, part, end)(s)
			})
			w, err := c.Watch(t.Context(), 1)
			check(t, err)
			if events, err := w.Next(); len(events) != 2 || account.Used() < 300<<10 {
				t.Errorf("got %d events in %d bytes, %v", len(events), account.Used(), err)
			}

			wantError(t, errOf(w.Next()), source.TooLarge, "memory")
			if account.Used() != 0 {
				t.Errorf("%d bytes are left", account.Used())
			}

			time.Sleep(10 * time.Minute)
			check(t, errOf(c.Revision(t.Context())))
			if fakes[0].count("MemberList") != 1 {
				t.Error("the idle connection was closed")
			}
		})
	}
}
