package moving

import (
	"context"
	"crypto/rand"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/integration/etcd/check"
	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"

	"github.com/anishathalye/porcupine"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"google.golang.org/grpc"
)

const (
	// forwardedWriters each write once in forwardedInterval, which makes 100 writes a second.
	forwardedWriters  = 12
	forwardedInterval = 120 * time.Millisecond
	forwardedTTL      = 60
)

var forwardedKeys = []string{"load/a", "load/b", "load/c", "load/d"}

// Clients at all four nodes, one of which has no replica, write, read, watch and renew leases while
// the keyspace takes over. They repeat no call and reopen no stream, so every failure shows. The
// last round at full size has 1 GiB of other keys.
func TestSwitchUnderForwardedLoad(t *testing.T) {
	t.Parallel()
	for round := 1; round <= size(1, 20); round++ {
		from, mebibytes := []kind{etcd34, etcd37, etcd37, otherFlotilla}[round%4], 0
		if round == 20 {
			from, mebibytes = etcd37, 1024
		}

		t.Run(fmt.Sprintf("%02d-%s", round, from.name), func(t *testing.T) {
			w := newMigration(t, setup{source: from, sourceNodes: size(1, 3), nodes: 4, defaultTimings: true})
			filler, value := w.source.client(), make([]byte, 64<<10)
			for i := range mebibytes {
				var puts []clientv3.Op
				for j := range 16 {
					_, _ = rand.Read(value)
					puts = append(puts, clientv3.OpPut(fmt.Sprint("bulk/", i, "/", j), string(value)))
				}
				w.within(rig.Timeout, "filling the source", func(ctx context.Context) error {
					_, err := filler.Txn(ctx).Then(puts...).Commit()
					return err
				})
			}
			w.follow("--forward")
			w.awaitPlacement()
			switchUnderLoad(w, size(40, 1000))
		})
	}
}

// forwardedLoad is the clients of one round, and what they have seen.
type forwardedLoad struct {
	*migration
	conns []*grpc.ClientConn
	began time.Time
	ids   identity.Provider
	// base is the revision before the first write of the load.
	base     int64
	renewals atomic.Int64

	mu         sync.Mutex
	operations []porcupine.Operation
	written    map[int64]string // the value that each revision was acknowledged for
}

func switchUnderLoad(w *migration, leases int) {
	t := w.t
	l := &forwardedLoad{migration: w, ids: identity.NewIDProvider(), written: map[int64]string{}}
	for _, m := range w.target.Members {
		l.conns = append(l.conns, w.target.conn(m))
	}

	var clients, granting, watchers sync.WaitGroup
	running, stop := context.WithCancel(t.Context())
	defer func() {
		stop()
		clients.Wait()
	}()

	for first := 0; first < leases; first += 10 {
		granting.Add(1)
		clients.Go(func() {
			l.report("leases", l.holdLeases(
				running, l.conns[first/10%4], int64(first+1), 10, sync.OnceFunc(granting.Done),
			))
		})
	}

	granting.Wait()
	l.base, l.began = w.source.revision(), time.Now()
	watching, cancel := context.WithCancel(t.Context())
	defer func() {
		cancel()
		watchers.Wait()
	}()

	watches := make([]check.Watch, len(l.conns))
	for i, conn := range l.conns {
		watchers.Go(func() { l.report("watch", l.watch(watching, conn, &watches[i])) })
	}

	for i := range forwardedWriters {
		clients.Go(func() { l.report("writer", l.write(running, i)) })
	}
	testbed.Sleep(running, size(time.Second/2, 3*time.Second))
	result := w.switchOver("--quiet-period", size("500ms", "3s"))
	testbed.Sleep(running, size(time.Second/4, time.Second))
	stop()
	took := time.Since(l.began)
	clients.Wait()
	w.target.put("end", "")
	defer time.AfterFunc(rig.Timeout, cancel).Stop()

	watchers.Wait()
	if t.Failed() {
		return
	}

	l.judge(watches)
	pause := time.Duration(result.PauseMicros) * time.Microsecond
	var slowest time.Duration
	for _, op := range l.operations {
		slowest = max(slowest, time.Duration(op.Return-op.Call))
	}

	t.Logf("pause %v, slowest request %v; %d writes (%d forwarded, %.0f a second), %d requests, %d keep-alives",
		pause.Round(time.Millisecond),
		slowest.Round(time.Millisecond), len(l.written), result.Final-l.base,
		float64(len(l.written))/took.Seconds(), len(l.operations), l.renewals.Load())
	if *full && float64(len(l.written)) < 90*took.Seconds() {
		t.Error("the clients stayed below 90 of their 100 writes a second: is the machine busy?")
	}
	// A leader that is deposed right after its commit reports neither its checks nor the leases.
	miscounted := len(result.Checks) > 0 && result.Leases != leases
	if miscounted || *full && (pause >= time.Second || result.Final == l.base) {
		t.Errorf("want %d leases, forwarded writes and a pause under a second: %+v", leases, result)
	}
}

func (l *forwardedLoad) report(who string, err error) {
	if err != nil {
		l.t.Errorf("%s: %v", who, err)
	}
}

// holdLeases grants leases with a key each, and renews each three times in its TTL. When running
// ends, it renews all once more.
func (l *forwardedLoad) holdLeases(
	running context.Context,
	conn *grpc.ClientConn,
	first, count int64,
	granted func(),
) error {
	defer granted()
	ctx, client := l.t.Context(), pb.NewLeaseClient(conn)
	var puts []clientv3.Op
	for id := first; id < first+count; id++ {
		if _, err := client.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: forwardedTTL}); err != nil {
			return err
		}
		puts = append(puts, clientv3.OpPut(fmt.Sprint("leased/", id), "", clientv3.WithLease(clientv3.LeaseID(id))))
	}

	if _, err := clientv3.NewKVFromKVClient(pb.NewKVClient(conn), nil).Txn(ctx).Then(puts...).Commit(); err != nil {
		return err
	}
	granted()
	stream, err := client.LeaseKeepAlive(ctx)
	if err != nil {
		return err
	}

	// spreads the keep-alives, so that some meet the switch
	testbed.Sleep(running, 2*time.Millisecond*time.Duration(first))
	for last := false; !last; {
		last = running.Err() != nil
		for id := first; id < first+count; id++ {
			next := time.Now().Add(forwardedTTL * time.Second / 3 / time.Duration(count))
			_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: id}) // Recv has the error
			if r, err := stream.Recv(); r.GetTTL() != forwardedTTL {
				return fmt.Errorf("lease %d is renewed with %v, %v", id, r, err)
			}
			l.renewals.Add(1)
			testbed.Sleep(running, time.Until(next))
		}
	}
	return nil
}

// write puts keys at one node. Every third time it reads the key at another node first, and
// compares its revision.
func (l *forwardedLoad) write(running context.Context, writer int) error {
	at := func(i int) clientv3.KV {
		return clientv3.NewKVFromKVClient(pb.NewKVClient(l.conns[i%len(l.conns)]), nil)
	}
	ctx, history := l.t.Context(), model.NewAppendableHistory(l.ids)
	due := l.began.Add(forwardedInterval / forwardedWriters * time.Duration(writer))
	for i := writer; testbed.Sleep(running, time.Until(due)); i, due = i+1, due.Add(forwardedInterval) {
		key, value, begin := forwardedKeys[i%len(forwardedKeys)], fmt.Sprint(writer, "/", i), time.Since(l.began)
		if i%3 > 0 {
			r, err := at(writer).Put(ctx, key, value)
			if err != nil {
				return err
			}
			history.AppendPut(key, value, begin, time.Since(l.began), r, nil)
			l.recordWrite(r.Header.Revision, value)
			continue
		}

		got, err := at(writer+1).Get(ctx, key)
		if err != nil {
			return err
		}

		history.AppendRange(key, "", 0, 0, false, begin, time.Since(l.began), got, nil)
		var seen int64
		if len(got.Kvs) > 0 {
			seen = got.Kvs[0].ModRevision
		}

		same := []clientv3.Cmp{clientv3.Compare(clientv3.ModRevision(key), "=", seen)}
		then, otherwise := []clientv3.Op{clientv3.OpPut(key, value)}, []clientv3.Op{
			clientv3.OpPut(forwardedKeys[0], value),
		}
		begin = time.Since(l.began)
		r, err := at(writer).Txn(ctx).If(same...).Then(then...).Else(otherwise...).Commit()
		if err != nil {
			return err
		}
		history.AppendTxn(same, then, otherwise, begin, time.Since(l.began), r, nil)
		l.recordWrite(r.Header.Revision, value)
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.operations = append(l.operations, history.Operations()...)
	return nil
}

func (l *forwardedLoad) recordWrite(revision int64, value string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.written[revision] = value
}

// watch records all events up to the key "end", and asks for progress now and then.
func (l *forwardedLoad) watch(ctx context.Context, conn *grpc.ClientConn, into *check.Watch) error {
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return err
	}

	into.Start = l.base + 1
	err = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{
		CreateRequest: &pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}, StartRevision: into.Start},
	}})
	for err == nil {
		var r *pb.WatchResponse
		r, err = stream.Recv()
		if err != nil {
			break
		}
		into.Messages = append(into.Messages, r)
		if n := len(r.Events); n > 0 && string(r.Events[n-1].Kv.Key) == "end" {
			break
		}
		if len(into.Messages)%20 == 0 {
			err = stream.Send(&pb.WatchRequest{
				RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}},
			})
		}
	}
	return err
}

// judge checks the watches against the acknowledged writes, and the requests against the model of
// etcd's robustness tests. A lost lease would show as an event that no write accounts for.
func (l *forwardedLoad) judge(watches []check.Watch) {
	var log check.Log
	for _, m := range watches[0].Messages {
		log = append(log, m.Events...)
	}
	if len(log) != len(l.written)+1 {
		l.t.Fatalf("%d writes were acknowledged, and a watch has %d events", len(l.written)+1, len(log))
	}

	for i, e := range log {
		revision := l.base + 1 + int64(i)
		if e.Kv.ModRevision != revision || string(e.Kv.Value) != l.written[revision] {
			l.t.Fatalf("revision %d was acknowledged for %q, and a watch has %v", revision, l.written[revision], e)
		}
	}

	for _, w := range watches {
		must(l.t, log.Watch(w))
	}
	etcd := model.DeterministicModel(forwardedKeys)
	start := etcd.Init().(model.EtcdState)
	start.Revision = l.base
	etcd.Init = func() any { return start }
	for i, op := range l.operations {
		l.operations[i].Output = op.Output.(model.MaybeEtcdResponse).EtcdResponse
	}
	if result := porcupine.CheckOperationsTimeout(etcd, l.operations, rig.Timeout); result != porcupine.Ok {
		l.t.Fatalf("the check for linearizability says %s", result)
	}
}
