package load

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"flotilla/integration/chaos/judge"
	"flotilla/integration/etcd/rig"
	"flotilla/internal/testutil/history"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

var (
	runFor = flag.Duration("run-for", 12*time.Second, "length of a run under kills and pauses")
	nodes  = flag.Int("nodes", 3, "nodes of a cluster; beyond three, some have no replica")
)

var must = testenv.Must

// cluster starts real processes on loopback, and returns the Config of a load for them.
func cluster(t *testing.T, server *rig.Program) (*rig.Cluster, Config) {
	_, err := server.Path()
	testenv.Require(t, err == nil || server != rig.Etcd, "etcd; set ETCD_BIN: %v", err)
	c, err := rig.Start(t.Context(), t.TempDir(), rig.Options{
		Server:        server,
		Nodes:         *nodes,
		FastElections: true,
		TLS:           server == rig.Flotilla,
	})
	must(t, err)
	t.Cleanup(func() { must(t, c.Close()) })
	var members []Node
	for i, m := range c.Members {
		members = append(members, Node{ID: i + 1, Native: m.Peer, Etcd: m.Addr, HTTP: "http://" + m.HTTP})
	}

	cfg := Config{
		Nodes: func() []Node { return members },
		Etcd:  server == rig.Etcd,
		Seed:  rand.Uint64(),
		Dir:   t.ArtifactDir(),
	}
	if !cfg.Etcd {
		source, err := pki.OpenClient(c.AdminCertificate(), "flotilla")
		must(t, err)
		cfg.NativeTLS = source.DialNode(pki.ClientProtocol, wire.NoNode)
		cfg.EtcdTLS, err = rig.ClientTLS(c.AdminCertificate(), "")
		must(t, err)
	}
	return c, cfg
}

func start(t *testing.T, cfg Config) *Load {
	ctx, cancel := context.WithTimeout(t.Context(), rig.Timeout)
	defer cancel()
	l, err := Start(ctx, cfg)
	must(t, err)
	t.Cleanup(l.Close)
	return l
}

func finish(t *testing.T, l *Load) []judge.Result {
	ctx, cancel := context.WithTimeout(t.Context(), rig.Timeout)
	defer cancel()
	return l.Finish(ctx)
}

func wantNoViolation(t *testing.T, results []judge.Result) {
	t.Helper()
	for _, v := range results {
		t.Logf("%s: %d checked", v.Judge, v.Checked)
		if !v.OK() {
			t.Errorf("%d rejected: %v", v.Rejected, v.Violations)
		}
	}
}

// pause stops some nodes for a while.
func pause(t *testing.T, d time.Duration, members ...*rig.Member) {
	for _, m := range members {
		must(t, syscall.Kill(m.Pid(), syscall.SIGSTOP))
	}
	time.Sleep(d)
	for _, m := range members {
		must(t, syscall.Kill(m.Pid(), syscall.SIGCONT))
	}
}

// injectFaults kills one node, pauses one, and kills a majority, in turn, until the time is up or a
// violation is found.
func injectFaults(t *testing.T, c *rig.Cluster, l *Load) {
	for i, end := 0, time.Now().Add(*runFor); time.Now().Before(end) && len(l.Violations()) == 0; i++ {
		time.Sleep(2500 * time.Millisecond)
		victims := slices.Clone(c.Members)
		rand.Shuffle(len(victims), func(i, j int) { victims[i], victims[j] = victims[j], victims[i] })
		if i%3 == 1 {
			pause(t, 1500*time.Millisecond, victims[0])
			continue
		}
		victims = victims[:1+i%3/2*len(victims)/2]
		for _, m := range victims {
			must(t, m.Kill())
		}
		time.Sleep(rand.N(2 * time.Second))
		for _, m := range victims {
			must(t, m.Start())
		}
	}
	time.Sleep(6 * time.Second) // for a lease to end under one leader
}

// samples keeps what a load reports.
type samples struct {
	mu   sync.Mutex
	list []Sample
}

func (s *samples) add(sample Sample) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.list = append(s.list, sample)
}

func (s *samples) where(keep func(Sample) bool) []Sample {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(s.list), func(s Sample) bool { return !keep(s) })
}

// awaitSteadyWriters waits until n steady writers have each had a new write acknowledged.
func (s *samples) awaitSteadyWriters(t *testing.T, n int) {
	t.Helper()
	since, writers := time.Now(), map[string]bool{}
	poll.Every(100*time.Millisecond).For(rig.Timeout).Must(t, func() error {
		for _, write := range s.where(func(s Sample) bool { return isSteadyWrite(s) && s.Begin.After(since) }) {
			writers[write.Group] = true
		}
		if len(writers) < n {
			return fmt.Errorf("only these of %d steady writers get through: %v", n, writers)
		}
		return nil
	})
}

func isSteadyWrite(s Sample) bool {
	return (s.Workload == Steady || s.Workload == SteadyKV) && s.Write && s.Outcome == history.OK
}

// longestGaps returns the longest time between two acknowledgements of each steady writer.
func (s *samples) longestGaps() map[string]time.Duration {
	acknowledged := s.where(isSteadyWrite)
	slices.SortFunc(acknowledged, func(a, b Sample) int {
		return a.Begin.Add(a.Latency).Compare(b.Begin.Add(b.Latency))
	})
	last, gaps := map[string]time.Time{}, map[string]time.Duration{}
	for _, a := range acknowledged {
		end := a.Begin.Add(a.Latency)
		if before, ok := last[a.Group]; ok {
			gaps[a.Group] = max(gaps[a.Group], end.Sub(before))
		}
		last[a.Group] = end
	}
	return gaps
}

func TestNoFalseAlarm(t *testing.T) {
	runs := []struct {
		name      string
		server    *rig.Program
		workloads []Workload
	}{{"etcd", rig.Etcd, nil}, {"round on etcd", rig.Etcd, []Workload{Rounds}}, {"flotilla", rig.Flotilla, nil}}
	if testenv.Quick() { // the gate's chaos run judges flotilla with all workloads
		runs = runs[:1]
	}

	for _, run := range runs {
		t.Run(run.name, func(t *testing.T) {
			c, cfg := cluster(t, run.server)
			var seen samples
			cfg.Workloads, cfg.Sample = run.workloads, seen.add
			l := start(t, cfg)
			injectFaults(t, c, l)
			wantNoViolation(t, finish(t, l))
			t.Logf("ok, refused and unknown: %v", l.mu.outcomes)
			if len(seen.where(func(s Sample) bool { return s.Outcome != history.OK })) == 0 {
				t.Error("no request met a fault")
			}
		})
	}
}

// TestSamples checks that Quiet stops the requests, and that the steady writers show an outage for
// as long as it lasts.
func TestSamples(t *testing.T) {
	c, cfg := cluster(t, rig.Flotilla)
	var seen samples
	cfg.Sample = seen.add
	l := start(t, cfg)
	seen.awaitSteadyWriters(t, 3)
	const outage = 2 * time.Second
	pause(t, outage, c.Members...)
	seen.awaitSteadyWriters(t, 3)
	gaps := seen.longestGaps()
	t.Logf("longest gaps: %v", gaps)
	if len(gaps) != 3 {
		t.Errorf("%d groups have a steady writer, want two keyspaces and one of kv", len(gaps))
	}

	for group, gap := range gaps {
		// a client may take its time to read an answer that came before the outage
		if gap < outage/2 {
			t.Errorf("%s: the longest gap is %v, in an outage of %v", group, gap, outage)
		}
	}

	l.Quiet()
	time.Sleep(refusalTimeout + requestTimeout)
	since := time.Now()
	begun := func(s Sample) bool { return s.Begin.After(since) && s.Workload != Epochs }
	time.Sleep(2 * time.Second)
	if late := seen.where(begun); len(late) > 0 {
		t.Errorf("%d requests of a quiet load, such as %+v", len(late), late[0])
	}

	l.Resume()
	seen.awaitSteadyWriters(t, 3)
	// The load was active too briefly for each of its workloads to have done its share.
	wantNoViolation(t, slices.DeleteFunc(finish(t, l), func(r judge.Result) bool { return r.Judge == judge.RealLoad }))
}

// TestSecondLoad checks that a load is not misled by what an earlier one has left in the cluster.
func TestSecondLoad(t *testing.T) {
	_, cfg := cluster(t, rig.Flotilla)
	cfg.Workloads = []Workload{Steady, SteadyKV, Rounds, KV}
	first := start(t, cfg)
	time.Sleep(2 * time.Second)
	first.Close()
	cfg.Seed++
	second := start(t, cfg)
	time.Sleep(4 * time.Second)
	wantNoViolation(t, finish(t, second))
}

func wantViolation(t *testing.T, results []judge.Result, name judge.Name) {
	t.Helper()
	i := slices.IndexFunc(results, func(v judge.Result) bool { return v.Judge == name })
	if i < 0 || results[i].OK() {
		t.Fatalf("%q found nothing: %+v", name, results)
	}
	t.Logf("%d rejected, first %v", results[i].Rejected, results[i].Violations[0])
}

func TestFindsSerializableReads(t *testing.T) {
	c, cfg := cluster(t, rig.Flotilla)
	var planted atomic.Bool
	cfg.Workloads = []Workload{Steady, Rounds}
	cfg.tamperCalls = append(cfg.tamperCalls,
		func(
			ctx context.Context,
			method string,
			q, a any,
			conn *grpc.ClientConn,
			send grpc.UnaryInvoker,
			o ...grpc.CallOption,
		) error {
			if read, ok := q.(*pb.RangeRequest); ok {
				read.Serializable = planted.Load()
			}
			return send(ctx, method, q, a, conn, o...)
		})
	l := start(t, cfg)
	time.Sleep(2 * time.Second)
	began := time.Now()
	planted.Store(true)
	for i := 0; i < 20 && len(l.Violations()) == 0; i++ {
		pause(t, 1500*time.Millisecond, c.Members[i%len(c.Members)])
		time.Sleep(500 * time.Millisecond)
	}
	t.Logf("looked for %v", time.Since(began))
	planted.Store(false)
	wantViolation(t, finish(t, l), judge.Fresh)
}

// lossyStream loses one event, of all that pass through the streams which share left.
type lossyStream struct {
	grpc.ClientStream
	left *atomic.Int64
}

func (s lossyStream) RecvMsg(m any) error {
	for {
		err := s.ClientStream.RecvMsg(m)
		response, ok := m.(*pb.WatchResponse)
		if err != nil || !ok || len(response.Events) == 0 || s.left.Add(-1) != 0 {
			return err
		}
		response.Events = response.Events[1:]
		if len(response.Events) > 0 {
			return nil
		}
	}
}

func TestFindsDroppedEvent(t *testing.T) {
	_, cfg := cluster(t, rig.Flotilla)
	var left atomic.Int64
	left.Store(20 + rand.Int64N(50))
	cfg.Workloads = []Workload{Rounds}
	cfg.tamperStreams = append(cfg.tamperStreams,
		func(
			ctx context.Context,
			d *grpc.StreamDesc,
			conn *grpc.ClientConn,
			method string,
			open grpc.Streamer,
			o ...grpc.CallOption,
		) (grpc.ClientStream, error) {
			stream, err := open(ctx, d, conn, method, o...)
			return lossyStream{stream, &left}, err
		})
	l := start(t, cfg)
	poll.Every(100*time.Millisecond).For(rig.Timeout).Wait(t.Context(), func() bool { return left.Load() <= -50 })
	wantViolation(t, finish(t, l), judge.Watches)
}
