//go:build integration

package crossings

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"flotilla"
)

// witness has a client at each node while a name may pass to another group. That must happen at one
// moment: once any client has had an answer from the new group, the old one answers no linearizable
// read and acknowledges no write that is sent later.
//
// Steady traffic would be dear, and would add to the events by which moments are counted. So the
// clients ask at the beginning, at the end, and in a volley whenever a node learns of a new group.
// Their write deletes a key that does not exist, which the model need not know of.
type witness struct {
	site *crossing
	name string
	// conns has the connections to the nodes that ran at the beginning.
	conns map[flotilla.NodeID]*grpc.ClientConn
	calls sync.WaitGroup
	// stop ends the wait for new groups, and stopped is closed after that.
	stop    context.CancelFunc
	stopped <-chan struct{}

	mu      sync.Mutex
	answers []answer
}

// answer is a call that has succeeded. Each group answers with a cluster id of its own.
type answer struct {
	call           string
	cluster        uint64
	sent, received time.Time
}

// volley has the times at which each client asks.
var volley = []time.Duration{0, 3 * time.Millisecond, 10 * time.Millisecond, 30 * time.Millisecond, 300 * time.Millisecond}

// callWitness starts one for a name. The caller must call its judge.
func (w *crossing) callWitness(name string) *witness {
	s := &witness{site: w, name: name, conns: map[flotilla.NodeID]*grpc.ClientConn{}}
	var hosts []*flotilla.Host
	for _, id := range w.in(up, cutOff) {
		if w.mayServeUnsealed(id, name) {
			continue
		}
		s.conns[id] = w.dialKeyspace(id, name)
		hosts = append(hosts, w.cluster.Node(id).Host)
	}
	s.ask(0)
	s.calls.Wait()

	ctx, stop := context.WithCancel(w.t.Context())
	s.stop, s.stopped = stop, inBackground(func() { s.watch(ctx, hosts) })
	return s
}

// mayServeUnsealed reports whether a node that is cut off still gives a name to an earlier group,
// whose quorum is cut off too. An earlier step has then replaced that group without a seal, which
// is a known limit. This never holds for the group that is about to be replaced.
func (w *crossing) mayServeUnsealed(id flotilla.NodeID, name string) bool {
	present, _ := w.view().Keyspace(name)
	known, exists := w.cluster.Node(id).Host.View().Keyspace(name)
	return w.nodes[id] == cutOff && exists && known != present && w.hasQuorumCutOff(known)
}

// watch begins a volley whenever one of the nodes is the first to know a group under the name.
func (s *witness) watch(ctx context.Context, hosts []*flotilla.Host) {
	first, _ := hosts[0].View().Keyspace(s.name)
	for known := []flotilla.GroupID{0, first}; ctx.Err() == nil; time.Sleep(time.Millisecond) {
		for _, host := range hosts {
			if group, _ := host.View().Keyspace(s.name); !slices.Contains(known, group) {
				known = append(known, group)
				s.ask(volley...)
			}
		}
	}
}

// ask reads and writes at each node after each delay. It does not wait, and a nil s does nothing.
func (s *witness) ask(delays ...time.Duration) {
	if s == nil {
		return
	}
	key := []byte("absent")
	for id, conn := range s.conns {
		kv := pb.NewKVClient(conn)
		for _, delay := range delays {
			s.call(delay, fmt.Sprint("a read at node ", id), func(ctx context.Context) *pb.ResponseHeader {
				r, _ := kv.Range(ctx, &pb.RangeRequest{Key: key})
				return r.GetHeader()
			})
			s.call(delay, fmt.Sprint("a write at node ", id), func(ctx context.Context) *pb.ResponseHeader {
				r, _ := kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: key})
				return r.GetHeader()
			})
		}
	}
}

// call records the answer that send gets after a delay. send returns nil for a failure.
func (s *witness) call(delay time.Duration, what string, send func(context.Context) *pb.ResponseHeader) {
	s.calls.Go(func() {
		time.Sleep(delay)
		ctx, cancel := context.WithTimeout(s.site.t.Context(), putTimeout)
		defer cancel()
		sent := time.Now()
		if header := send(ctx); header != nil {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.answers = append(s.answers, answer{what, header.ClusterId, sent, time.Now()})
		}
	})
}

// judge ends the witness, and the seed too if a group has answered after another.
func (s *witness) judge() {
	if s == nil {
		return
	}
	s.stop()
	<-s.stopped
	s.ask(0)
	s.calls.Wait()
	for _, conn := range s.conns {
		_ = conn.Close()
	}

	for _, a := range s.answers {
		s.site.atSeals[answerOfSuccessor] += weightIf(a.cluster != s.answers[0].cluster, 1)
	}
	if err := checkSuccession(s.answers); err != nil {
		s.site.failf("%s: %v", s.name, err)
	}
}

// checkSuccession fails if one group has answered both before and after another, by real time.
// answers are in the order in which they were received.
func checkSuccession(answers []answer) error {
	// began has the time of each group's first answer, and outdated that of the first answer of
	// another group to a call which was sent after it.
	began, outdated := map[uint64]time.Time{}, map[uint64]time.Time{}
	for _, a := range answers {
		if since, is := outdated[a.cluster]; is && a.sent.After(since) {
			return fmt.Errorf("the old group has answered %s, which was sent %v after an answer of its successor",
				a.call, a.sent.Sub(since))
		}
		for cluster, first := range began {
			if _, is := outdated[cluster]; !is && cluster != a.cluster && a.sent.After(first) {
				outdated[cluster] = a.received
			}
		}
		if _, is := began[a.cluster]; !is {
			began[a.cluster] = a.received
		}
	}
	return nil
}

func TestCheckSuccession(t *testing.T) {
	from := func(cluster uint64, sent, received int64) answer {
		return answer{"a read", cluster, time.Unix(sent, 0), time.Unix(received, 0)}
	}
	for name, c := range map[string]struct {
		answers []answer
		isRight bool
	}{
		"one after the other":         {[]answer{from(1, 0, 1), from(2, 2, 3), from(2, 4, 5), from(3, 6, 7)}, true},
		"a slow answer of the old":    {[]answer{from(1, 0, 1), from(2, 2, 4), from(1, 3, 5), from(2, 6, 7)}, true},
		"the old is first heard late": {[]answer{from(2, 1, 2), from(1, 0, 3), from(2, 4, 5)}, true},
		"the old answers again":       {[]answer{from(1, 0, 1), from(2, 2, 3), from(1, 4, 5)}, false},
		"the second of three does":    {[]answer{from(1, 0, 1), from(2, 2, 3), from(3, 4, 5), from(2, 6, 7)}, false},
	} {
		if err := checkSuccession(c.answers); (err == nil) != c.isRight {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
