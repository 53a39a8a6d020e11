package etcd

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"flotilla/client/protocol"
	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
	"flotilla/raft/wire"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

var (
	fullPlacement = flag.Bool("placement", false, "run the tests of placement at full size, and judge their times")
	stableFor     = flag.Duration(
		"placement-rest", 10*time.Minute, "for how long nothing may move once the load is even",
	)
)

// fleet is a cluster with many keyspaces.
type fleet struct {
	*rig.Cluster
	t     *testing.T
	names []string
}

func startFleet(t *testing.T, o rig.Options, keyspaces int) *fleet {
	onlyFlotilla(t)
	o.Server = rig.Flotilla
	f := &fleet{Cluster: start(t, o), t: t}
	for i := range keyspaces {
		f.names = append(f.names, fmt.Sprint("k", i))
	}
	for names := range slices.Chunk(f.names, 100) {
		f.admin(append([]string{"keyspace", "create"}, names...)...)
	}
	f.awaitStable(f.Members[0], nil)
	return f
}

func (f *fleet) admin(args ...string) {
	f.t.Helper()
	_, err := f.Admin(testContext(f.t), args...)
	must(f.t, err)
}

// groups returns the keyspaces' groups by name, as a survey at m has them.
func groups(ctx context.Context, m *rig.Member) (map[string]protocol.GroupStatus, error) {
	var status protocol.Status
	body, err := m.Get(ctx, "/v1/status")
	if err == nil {
		err = json.Unmarshal(body, &status)
	}
	byID := map[wire.GroupID]protocol.GroupStatus{}
	byName := map[string]protocol.GroupStatus{}
	for _, g := range status.Groups {
		byID[g.ID] = g
	}
	for _, k := range status.Keyspaces {
		byName[k.Name] = byID[k.Group]
	}
	return byName, err
}

// awaitStable waits until all keyspaces are healthy, are placed as planned and pass check, in two
// surveys with equal results.
func (f *fleet) awaitStable(
	at *rig.Member,
	check func(protocol.GroupStatus) bool,
) (last map[string]protocol.GroupStatus) {
	f.t.Helper()
	must(f.t, rig.Eventually(f.t.Context(), func(ctx context.Context) (err error) {
		before := last
		testbed.Sleep(ctx, time.Second)
		last, err = groups(ctx, at)
		if err != nil {
			return err
		}
		for _, name := range f.names {
			g := last[name]
			if g.State != protocol.GroupOK || g.Moving || g.Leader != g.Preferred || check != nil && !check(g) {
				return fmt.Errorf("%s is not at rest: %+v", name, g)
			}
		}
		if moved := changed(before, last); len(moved) > 0 {
			return fmt.Errorf("%d keyspaces have just moved", len(moved))
		}
		return nil
	}))
	return last
}

// changed returns the keyspaces that have had an election or other voters.
func changed(before, now map[string]protocol.GroupStatus) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(now)), func(name string) bool {
		return before[name].Term == now[name].Term && slices.Equal(before[name].WantedVoters, now[name].WantedVoters)
	})
}

// writer puts to one keyspace at one node. It repeats nothing by itself.
type writer struct {
	name string
	kv   pb.KVClient
	// failure is the last error. interruptions counts the runs of puts that failed or took over
	// slowPut.
	failure             error
	puts, interruptions int
}

const slowPut = 500 * time.Millisecond

// connect returns a writer for each name. They use the nodes in turn, and have put once.
func (f *fleet) connect(names []string, nodes []*rig.Member) (writers []*writer, disconnect func()) {
	var conns []io.Closer
	for i, name := range names {
		conn, err := rig.Dial(name, nodes[i%len(nodes)].Addr)
		must(f.t, err)
		conns, writers = append(conns, conn), append(writers, &writer{name: name, kv: pb.NewKVClient(conn)})
	}
	f.putEverywhere(writers)
	return writers, func() {
		for _, conn := range conns {
			_ = conn.Close()
		}
	}
}

func (w *writer) put(ctx context.Context) error {
	_, err := w.kv.Put(ctx, &pb.PutRequest{Key: []byte("key"), Value: make([]byte, 100)})
	return err
}

// putEverywhere returns when each writer has had a put acknowledged.
func (f *fleet) putEverywhere(writers []*writer) {
	f.t.Helper()
	errs := make([]error, len(writers))
	var all sync.WaitGroup
	for i, w := range writers {
		all.Go(func() { errs[i] = rig.Eventually(f.t.Context(), w.put) })
	}
	all.Wait()
	must(f.t, errors.Join(errs...))
}

// keepWriting has each writer put at that interval, until stop is called.
func (f *fleet) keepWriting(writers []*writer, interval time.Duration) (stop func()) {
	running, cancel := context.WithCancel(f.t.Context())
	var all sync.WaitGroup
	for i, w := range writers {
		all.Go(func() {
			testbed.Sleep(running, interval*time.Duration(i)/time.Duration(len(writers)))
			for interrupted, ticks := false, time.Tick(interval); running.Err() == nil; <-ticks {
				began := time.Now()
				ctx, cancel := context.WithTimeout(context.Background(), rig.Timeout)
				err := w.put(ctx)
				cancel()
				if err != nil {
					w.failure = err
				}
				was := interrupted
				interrupted = err != nil || time.Since(began) > slowPut
				if interrupted && !was {
					w.interruptions++
				}
				w.puts++
			}
		})
	}

	stop = func() {
		cancel()
		all.Wait()
	}
	f.t.Cleanup(stop)
	return stop
}

// counters returns the sum of some metrics at each node.
func (f *fleet) counters(names ...string) (sums []float64) {
	for _, m := range f.Members {
		body, err := m.Get(testContext(f.t), "/metrics")
		must(f.t, err)
		sum := 0.0
		for line := range strings.Lines(string(body)) {
			if name, value, _ := strings.Cut(strings.TrimSpace(line), " "); slices.Contains(names, name) {
				n, err := strconv.ParseFloat(value, 64)
				must(f.t, err)
				sum += n
			}
		}
		sums = append(sums, sum)
	}
	return sums
}

// spreadOver waits for d, and returns by how many percent the busiest node has exceeded the idlest
// meanwhile: in commands that it has applied or led, and in processor time.
func (f *fleet) spreadOver(d time.Duration) (work, processor float64) {
	measure := func() [2][]float64 {
		return [2][]float64{
			f.counters("flotilla_applied_commands_total", "flotilla_work_total"),
			f.counters("process_cpu_seconds_total"),
		}
	}
	before := measure()
	testbed.Sleep(f.t.Context(), d)
	var spread [2]float64
	for i, now := range measure() {
		for node := range now {
			now[node] -= before[i][node]
		}
		spread[i] = 100 * (slices.Max(now)/slices.Min(now) - 1)
	}
	return spread[0], spread[1]
}
