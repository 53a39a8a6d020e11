package moving

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A writeLog has one client at each node of both sides put new keys, and records the
// acknowledged puts.
type writeLog struct {
	w      *migration
	prefix string
	stop   func()

	mu      sync.Mutex
	entries []writeLogEntry // in the order of acknowledgement
}

type writeLogEntry struct {
	node        *rig.Member
	key         string
	revision    int64
	sent, acked time.Time
}

// startWriteLog returns once the source has acknowledged a put.
func (w *migration) startWriteLog() *writeLog {
	ctx, cancel := context.WithCancel(w.t.Context())
	var clients sync.WaitGroup
	l := &writeLog{w: w, prefix: fmt.Sprint("written/", time.Now().UnixNano(), "/"), stop: func() {
		cancel()
		clients.Wait()
	}}
	w.t.Cleanup(l.stop)
	for _, s := range []*site{w.source, w.target} {
		for _, m := range s.Members {
			kv := pb.NewKVClient(s.conn(m))
			clients.Go(func() { l.write(ctx, m, kv) })
		}
	}
	l.awaitWrite(w.source.Members)
	return l
}

func (l *writeLog) write(ctx context.Context, m *rig.Member, kv pb.KVClient) {
	for i := 0; testbed.Sleep(ctx, 50*time.Millisecond); i++ {
		key, sent := fmt.Sprint(l.prefix, m.Addr, "/", i), time.Now()
		limited, cancel := context.WithTimeout(ctx, 2*time.Second)
		r, err := kv.Put(limited, &pb.PutRequest{Key: []byte(key)})
		cancel()
		if err == nil {
			l.mu.Lock()
			l.entries = append(l.entries, writeLogEntry{m, key, r.Header.Revision, sent, time.Now()})
			l.mu.Unlock()
		}
	}
}

// awaitWrite waits until one of the nodes acknowledges a put that is sent from now on.
func (l *writeLog) awaitWrite(nodes []*rig.Member) {
	l.w.t.Helper()
	now := time.Now()
	l.w.within(rig.Timeout, "a write in "+l.w.target.keyspace, func(context.Context) error {
		l.mu.Lock()
		defer l.mu.Unlock()
		if !slices.ContainsFunc(l.entries, func(e writeLogEntry) bool {
			return e.sent.After(now) && slices.Contains(nodes, e.node)
		}) {
			return errors.New("none was acknowledged")
		}
		return nil
	})
}

// audit stops the clients after a switch at revision final. The keyspace must have each put at its
// revision, and the source exactly those up to final. Had both sides taken writes, one of the two
// would fail. outage is the longest time without an acknowledgement.
func (l *writeLog) audit(final int64) (writes int, outage time.Duration) {
	t := l.w.t
	t.Helper()
	l.stop()
	// A fenced keyspace refuses a linearizable read of the present, but not one of a revision.
	atSource := l.stored(l.w.source, clientv3.WithRev(final))
	if revision := atSource.Header.Revision; revision != final {
		t.Errorf("the source is at revision %d, after a switch at %d", revision, final)
	}
	theirs, ours := revisionsIn(atSource), revisionsIn(l.stored(l.w.target))
	for i, e := range l.entries {
		if ours[e.key] != e.revision || (theirs[e.key] == e.revision) != (e.revision <= final) {
			t.Fatalf("%s was acknowledged at revision %d; the keyspace has it at %d, and the source at %d",
				e.key, e.revision, ours[e.key], theirs[e.key])
		}
		outage = max(outage, e.acked.Sub(l.entries[max(i-1, 0)].acked))
	}
	return len(l.entries), outage
}

// stored reads the log's keys at a site.
func (l *writeLog) stored(s *site, options ...clientv3.OpOption) (r *clientv3.GetResponse) {
	s.retry("the written keys", func(ctx context.Context, c *clientv3.Client) (err error) {
		r, err = c.Get(ctx, l.prefix, append(options, clientv3.WithPrefix())...)
		return err
	})
	return r
}

// revisionsIn returns the revision of each key.
func revisionsIn(r *clientv3.GetResponse) map[string]int64 {
	revisions := map[string]int64{}
	for _, kv := range r.Kvs {
		revisions[string(kv.Key)] = kv.ModRevision
	}
	return revisions
}
