package workload_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/operator/workload"
	"flotilla/server/etcd/etcdtest"
)

// faulty is a connection on which a test sees each answer first. It may change it, delay it, or
// replace it by an error.
type faulty struct {
	workload.Conn
	edit func(answer any) error
}

func (f faulty) Invoke(ctx context.Context, method string, request, answer any, options ...grpc.CallOption) error {
	if err := f.Conn.Invoke(ctx, method, request, answer, options...); err != nil {
		return err
	}
	return f.edit(answer)
}

func (f faulty) NewStream(
	ctx context.Context,
	desc *grpc.StreamDesc,
	method string,
	options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	s, err := f.Conn.NewStream(ctx, desc, method, options...)
	return faultyStream{s, f.edit}, err
}

type faultyStream struct {
	grpc.ClientStream
	edit func(any) error
}

func (s faultyStream) RecvMsg(answer any) error {
	if err := s.ClientStream.RecvMsg(answer); err != nil {
		return err
	}
	return s.edit(answer)
}

// atNth edits the nth answer of one type, or all of them if n is 0.
func atNth[A any](n int64, edit func(A)) func(any) error {
	return failNth(n, func(a A) error {
		edit(a)
		return nil
	})
}

func failNth[A any](n int64, edit func(A) error) func(any) error {
	var seen atomic.Int64
	return func(answer any) error {
		if a, ok := answer.(A); ok && (seen.Add(1) == n || n == 0) {
			return edit(a)
		}
		return nil
	}
}

func untouched(any) error { return nil }

// testNode is a node on fake time.
type testNode struct {
	*testing.T
	cluster *etcdtest.Cluster
	made    int
}

func simulate(t *testing.T, test func(*testNode)) {
	synctest.Test(t, func(t *testing.T) {
		test(&testNode{T: t, cluster: etcdtest.Simulate(t, etcdtest.Options{Nodes: 1})})
	})
}

func (b *testNode) tenant(edit func(any) error) workload.Tenant {
	b.made++
	name := fmt.Sprint("t", b.made)
	b.cluster.Create(name)
	return workload.Tenant{Name: name, Conns: []workload.Conn{faulty{b.cluster.Dial(1, name), edit}}}
}

// play plays for a second, and returns the errors of Play and Check.
func (b *testNode) play(cfg workload.Config, tenants ...workload.Tenant) (workload.Result, workload.Checked, error) {
	b.Helper()
	cfg.Prefix = "/p/"
	load, err := workload.New(cfg, tenants)
	if err != nil {
		b.Fatal(err)
	}
	defer load.Close()
	if err := load.Prepare(b.Context()); err != nil {
		b.Fatal(err)
	}
	result, stopped := load.Play(b.Context(), time.Second)
	checked, err := load.Check(b.Context())
	return result, checked, errors.Join(stopped, err)
}

func paced(rate float64, kinds ...workload.Kind) workload.Config {
	mix := workload.Mix{Keys: 4, ValueBytes: 16, Watches: 1}
	for _, kind := range kinds {
		mix.Requests = append(mix.Requests, workload.Request{Kind: kind, Rate: rate, Page: 1})
	}
	return workload.Config{Mix: mix, Paced: true, Timeout: 2 * time.Second}
}

func TestEveryKindIsSentAtItsRate(t *testing.T) {
	simulate(t, func(b *testNode) {
		steady := []workload.Kind{
			workload.Put, workload.Get, workload.Update, workload.List, workload.Count, workload.Grant,
			workload.Progress,
			workload.Status, workload.Compact,
		}
		cfg := paced(5, append(steady, workload.Create, workload.Delete)...)
		cfg.Mix.Resources, cfg.Mix.Watches = 2, 4
		r, checked, err := b.play(cfg, b.tenant(untouched), b.tenant(untouched))
		for _, kind := range steady {
			if got := r.Kinds[kind].Count; got != 10 {
				b.Errorf("%s was sent %d times", kind, got)
			}
		}

		deleted := r.Kinds[workload.Delete].Count
		want := workload.Checked{Keys: 8 + r.Kinds[workload.Create].Count - deleted, Events: 2 * 40}
		if err != nil || r.Failed != 0 || r.Saturated || r.Due != 110 || r.Writes.Count != 40 || deleted < 8 ||
			checked != want {
			b.Errorf("%+v, %+v, %v", r, checked, err)
		}
	})
}

func TestLeasesAreGrantedAndThenRenewed(t *testing.T) {
	simulate(t, func(b *testNode) {
		cfg := paced(10, workload.KeepAlive)
		cfg.Mix.Leases = 3
		r, _, err := b.play(cfg, b.tenant(failNth(2, func(*pb.LeaseKeepAliveResponse) error {
			return errors.New("lost")
		})))
		if err != nil || r.Kinds[workload.Grant].Count != 3 || r.Kinds[workload.KeepAlive].Count != 6 ||
			r.Causes["lost"] != 1 {
			b.Errorf("%+v, %v", r, err)
		}
		_, _, err = b.play(cfg, b.tenant(atNth(1, func(r *pb.LeaseKeepAliveResponse) { r.TTL = 0 })))
		if !errors.Is(err, workload.ErrWrong) {
			b.Errorf("an expired lease gave %v", err)
		}
	})
}

func TestRangesAndCustomRequests(t *testing.T) {
	simulate(t, func(b *testNode) {
		var calls [2]atomic.Int64
		cfg := paced(5, workload.Get, workload.Custom)
		cfg.Mix.Requests[0].Span = 3
		cfg.Mix.Requests[1].Do = func(_ context.Context, tenant int) error {
			calls[tenant].Add(1)
			return nil
		}
		r, _, err := b.play(
			cfg,
			b.tenant(untouched),
			b.tenant(atNth(2, func(r *pb.RangeResponse) { r.Kvs = r.Kvs[1:] })),
		)
		if !strings.Contains(fmt.Sprint(err), "2 keys in place of 3") || r.Failed != 1 ||
			calls[0].Load() != 5 || calls[1].Load() != 5 {
			b.Errorf("%+v, %v", r, err)
		}
	})
}

func TestClientsAtFullSpeedMayWriteTheSameKey(t *testing.T) {
	simulate(t, func(b *testNode) {
		cfg := paced(1, workload.Put, workload.Update, workload.Get)
		cfg.Paced, cfg.Clients, cfg.Mix.Keys = false, 4, 1
		r, _, err := b.play(cfg, b.tenant(atNth(0, func(any) { time.Sleep(50 * time.Millisecond) })))
		if err != nil || r.Failed != 0 || r.All.Count < 10 || r.All.Count > 80 {
			b.Errorf("%+v, %v", r, err)
		}
	})
}

func TestAStallCountsForEveryRequestThatWaited(t *testing.T) {
	simulate(t, func(b *testNode) {
		cfg := paced(50, workload.Status)
		cfg.Clients = 1
		r, _, err := b.play(cfg, b.tenant(atNth(1, func(*pb.StatusResponse) { time.Sleep(800 * time.Millisecond) })))
		if err != nil || r.All.Count != 50 || r.All.P50 < 250*time.Millisecond || r.Saturated {
			b.Errorf("%+v, %v", r, err)
		}
	})
}

func TestASlowTenantSaturatesAndDelaysNoOther(t *testing.T) {
	simulate(t, func(b *testNode) {
		cfg := paced(50, workload.Status)
		cfg.Clients = 1
		for delay, misses := range map[time.Duration]bool{40 * time.Millisecond: false, time.Second: true} {
			r, _, err := b.play(
				cfg,
				b.tenant(atNth(0, func(*pb.StatusResponse) { time.Sleep(delay) })),
				b.tenant(untouched),
				b.tenant(untouched),
			)
			if err != nil || !r.Saturated || (r.Missed > 0) != misses || r.All.Count+r.Missed != 150 ||
				r.All.P50 >= delay {
				b.Errorf("with answers after %v: %+v, %v", delay, r, err)
			}
		}
	})
}

func TestWrongAnswersAreFound(t *testing.T) {
	// the first is that of Prepare
	read := func(edit func(*pb.RangeResponse)) func(any) error { return atNth(2, edit) }
	event := func(edit func(*pb.WatchResponse)) func(any) error { return atNth(3, edit) }
	simulate(t, func(b *testNode) {
		for _, c := range []struct {
			kind workload.Kind
			want string
			edit func(any) error
		}{
			{workload.Put, "keys are missing", read(func(r *pb.RangeResponse) { r.Kvs = r.Kvs[1:] })},
			{workload.Put, "another value", read(func(r *pb.RangeResponse) { r.Kvs[0].Value[9]++ })},
			{workload.Put, "did not write", read(func(r *pb.RangeResponse) { r.Kvs[0].ModRevision++ })},
			{workload.Get, "was acknowledged", read(func(r *pb.RangeResponse) { r.Kvs[0].ModRevision-- })},
			{workload.List, "and a count of", read(func(r *pb.RangeResponse) { r.More = false })},
			{workload.Update, "did not find it", atNth(2, func(r *pb.TxnResponse) { proto.Reset(r) })},
			{workload.Put, "4 events for 5 writes", event(func(r *pb.WatchResponse) { r.Events = nil })},
			{workload.Put, "a watch got revision", event(func(r *pb.WatchResponse) { r.Events = append(r.Events, r.Events...) })},
			{workload.Put, "differ from the writes", event(func(r *pb.WatchResponse) { r.Events[0].Kv.Value[9]++ })},
		} {
			_, _, err := b.play(paced(5, c.kind), b.tenant(c.edit))
			if !errors.Is(err, workload.ErrWrong) || !strings.Contains(err.Error(), c.want) {
				b.Errorf("got %v, want %q", err, c.want)
			}
		}
	})
}

func TestALostAnswerIsAFailureAndNotWrong(t *testing.T) {
	lost := errors.New("lost")
	simulate(t, func(b *testNode) {
		for kind, edit := range map[workload.Kind]func(any) error{
			workload.Put:    failNth(5, func(*pb.PutResponse) error { return lost }),
			workload.Update: failNth(2, func(*pb.TxnResponse) error { return lost }),
			workload.Delete: failNth(3, func(*pb.TxnResponse) error { return lost }),
			workload.Create: failNth(3, func(*pb.WatchResponse) error { return lost }),
		} {
			r, checked, err := b.play(paced(5, kind), b.tenant(edit))
			if err != nil || r.Failed != 1 || r.Causes["lost"]+r.Causes["watch: lost"] != 1 || checked.Events < 4 {
				b.Errorf("%s: %+v, %+v, %v", kind, r, checked, err)
			}
		}
	})
}

func TestKeysAreCheckedAtAServerThatIsLeft(t *testing.T) {
	simulate(t, func(b *testNode) {
		tenant := b.tenant(failNth(3, func(*pb.RangeResponse) error { return errors.New("lost") }))
		tenant.Conns = append(tenant.Conns, tenant.Conns[0])
		if _, checked, err := b.play(paced(5, workload.Put), tenant); err != nil || checked.Keys != 4 {
			b.Errorf("%+v, %v", checked, err)
		}
	})
}

func TestALoadStopsAtMaxGrowth(t *testing.T) {
	simulate(t, func(b *testNode) {
		tenant := b.tenant(untouched)
		tenant.MaxGrowth = 4096
		r, _, err := b.play(paced(200, workload.Put), tenant)
		st, _ := pb.NewMaintenanceClient(tenant.Conns[0]).Status(b.Context(), &pb.StatusRequest{})
		if !errors.Is(err, workload.ErrNoQuota) || errors.Is(err, workload.ErrWrong) || r.All.Count == 0 ||
			r.Failed != 0 ||
			st.DbSize > tenant.MaxGrowth {
			b.Errorf("%+v, %v, and a size of %d", r, err, st.DbSize)
		}
	})
}
