//go:build long

package etcd

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	killFor      = flag.Duration("kill-for", 6*time.Second, "length of TestUnderKills")
	killInterval = flag.Duration(
		"kill-every", 2*time.Second, "time between kills; a node stays down for up to half of it",
	)
	killNodes  = flag.Int("kill-nodes", 3, "nodes of TestUnderKills; beyond three, some have no replica")
	pace       = flag.Duration("pace", 10*time.Millisecond, "a client's pause between calls")
	staleReads = flag.Bool("stale-reads", false, "read without the leader, to see TestUnderKills fail")
)

// TestUnderKills kills nodes under clients of every kind: nothing is lost, no watch has a gap or a
// repetition, and the replicas agree.
func TestUnderKills(t *testing.T) {
	t.Parallel()
	c := start(t, rig.Options{Server: subject, Nodes: *killNodes, FastElections: true, Flags: frequentSnapshots()})
	l := &load{
		t:       t,
		cluster: c,
		client:  connect(t, rig.Default, c.Endpoints()...),
		began:   time.Now(),
		values:  map[string]string{},
		done:    map[string]int{},
	}
	for _, m := range c.Members {
		l.conns = append(l.conns, dial(t, m))
	}

	var clients, logger sync.WaitGroup
	t.Cleanup(clients.Wait)
	t.Cleanup(logger.Wait)
	logger.Go(func() { l.keepLog(t.Context()) })
	running, stop := context.WithCancel(t.Context())
	defer stop()

	for _, a := range l.activities() {
		for range a.clients {
			clients.Go(func() { l.repeat(running, a) })
		}
	}

	kills := int(*killFor / *killInterval)
	for i, tick := 0, time.Tick(*killInterval); i < kills && !t.Failed(); i++ {
		<-tick
		victim := c.Members[rand.N(len(c.Members))]
		if i%2 == 0 {
			victim = l.leader()
		}
		must(t, victim.Kill())
		time.Sleep(rand.N(*killInterval / 2))
		must(t, victim.Start())
	}

	l.forceSnapshot()
	l.eventually("every activity succeeds once", func(context.Context) (err error) {
		l.locked(func() {
			if len(l.done) < len(l.activities()) {
				err = fmt.Errorf("only %v", l.done)
			}
		})
		return err
	})
	stop()
	clients.Wait()
	final := l.settle()
	l.locked(func() { l.judge(final) })
	t.Logf("%d kills, %d revisions, %d calls, rounds without an error: %v",
		kills, final.Header.Revision, len(l.calls), l.done)
}

func (l *load) leader() (leader *rig.Member) {
	must(l.t, rig.Eventually(l.t.Context(), func(ctx context.Context) error {
		i := rand.N(len(l.conns))
		st, err := pb.NewMaintenanceClient(l.conns[i]).Status(ctx, &pb.StatusRequest{}, failFast)
		leader = l.cluster.Members[i]
		if err == nil && st.Leader != st.Header.MemberId {
			return errors.New("no node leads")
		}
		return err
	}))
	return leader
}

var receivedSnapshot = regexp.MustCompile(`(?m)^(etcd_network_snapshot_receive_success|flotilla_snapshot_installed_total)\S* [1-9]`)

// forceSnapshot keeps a node down until it can only catch up by a snapshot.
func (l *load) forceSnapshot() {
	for fillerPuts := 16; fillerPuts <= 1024; fillerPuts *= 2 {
		victim := l.leader()
		must(l.t, victim.Kill())
		for range fillerPuts {
			l.eventually("write ballast", func(ctx context.Context) error {
				_, err := l.client.Put(ctx, "ballast", string(make([]byte, 32<<10)))
				return err
			})
		}

		must(l.t, victim.Start())
		must(l.t, l.cluster.Wait(l.t.Context()))
		r, err := web.Get("http://" + victim.HTTP + "/metrics")
		must(l.t, err)
		metrics, err := io.ReadAll(r.Body)
		must(l.t, errors.Join(err, r.Body.Close()))
		if receivedSnapshot.Match(metrics) {
			return
		}
	}
	l.t.Error("no snapshot was sent")
}

// settle waits until the log has reached the store's revision and the replicas have one hash, and
// returns the store.
func (l *load) settle() (final *pb.RangeResponse) {
	must(l.t, rig.Eventually(l.t.Context(), func(ctx context.Context) error {
		all, err := l.client.Get(ctx, "", clientv3.WithPrefix())
		if err != nil {
			return err
		}

		final = (*pb.RangeResponse)(all)
		if l.logged.Load() != all.Header.Revision {
			return fmt.Errorf("the watch of all keys is at revision %d, the store at %d",
				l.logged.Load(), all.Header.Revision)
		}

		hashes := map[string]bool{}
		for _, conn := range l.conns {
			h, err := pb.NewMaintenanceClient(conn).HashKV(ctx, &pb.HashKVRequest{Revision: all.Header.Revision})
			if err != nil {
				return err
			}
			hashes[fmt.Sprintf("%x compacted at %d", h.Hash, h.CompactRevision)] = true
		}
		if len(hashes) > 1 {
			return fmt.Errorf("the replicas differ: %q", slices.Collect(maps.Keys(hashes)))
		}
		return nil
	}))
	return final
}

func (l *load) judge(final *pb.RangeResponse) {
	log := l.log
	for log[len(log)-1].Kv.ModRevision > final.Header.Revision { // a lease has ended since
		log = log[:len(log)-1]
	}
	must(l.t, log.CheckComplete(final))
	must(l.t, log.History(l.calls))
	for _, w := range l.watches {
		if err := log.Watch(w); err != nil {
			l.t.Errorf("watch of %q from revision %d: %v", w.Prefix, w.Start, err)
		}
	}
	for _, e := range log {
		if string(e.Kv.Key) == counter && string(e.Kv.Value) != strconv.FormatInt(e.Kv.Version, 10) {
			l.t.Errorf("two clients held the lock: %v", e)
		}
	}
}
