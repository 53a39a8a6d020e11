//go:build long

package etcd

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/integration/etcd/check"
	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/history"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	lockpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
)

// load is the clients of a cluster whose nodes are killed, and what they saw.
type load struct {
	t       *testing.T
	cluster *rig.Cluster
	conns   []*grpc.ClientConn // to each node
	client  *clientv3.Client   // to all nodes
	began   time.Time
	serial  atomic.Int64
	logged  atomic.Int64 // the revision at which log ends

	mu      sync.Mutex
	term    uint64 // the highest in any header
	log     check.Log
	calls   []history.Op
	watches []check.Watch
	values  map[string]string // as last written
	done    map[string]int    // rounds without an error, by activity
}

func (l *load) locked(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f()
}

func (l *load) anyNode() *grpc.ClientConn { return l.conns[rand.N(len(l.conns))] }

// failFast keeps a client from waiting for a node that is down.
var failFast = grpc.WaitForReady(false)

// activity is what some clients do over and over.
type activity struct {
	name    string
	clients int
	pause   time.Duration
	round   func(context.Context) error
}

func (l *load) activities() []activity {
	return []activity{
		{"calls", 8, *pace, func(ctx context.Context) error { return l.record(ctx, l.overGRPC) }},
		{"gateway", 1, 2 * *pace, func(ctx context.Context) error { return l.record(ctx, l.overGateway) }},
		{"watches", 4, 20 * time.Millisecond, l.watch},
		{"locks", 3, 50 * time.Millisecond, l.countUnderLock},
		{"leases", 3, 50 * time.Millisecond, l.outliveLease},
		{"compactions", 1, 700 * time.Millisecond, l.compact},
	}
}

// repeat runs rounds until running ends. A kill may cost a client its answer, but causes no
// other error.
func (l *load) repeat(running context.Context, a activity) {
	for testbed.Sleep(running, a.pause) {
		ctx, cancel := context.WithTimeout(l.t.Context(), 5*time.Second)
		err := a.round(ctx)
		switch code := status.Code(err); {
		case err == nil:
			l.locked(func() { l.done[a.name]++ })
		case code != codes.Unavailable && code != codes.DeadlineExceeded && ctx.Err() == nil && subject == rig.Flotilla:
			// etcd passes on errors of its Raft as Unknown
			l.t.Errorf("%s: %v", a.name, err)
		}
		cancel()
	}
}

// record makes one random call on one of a few keys.
func (l *load) record(ctx context.Context, send func(context.Context, *pb.TxnRequest) (*pb.TxnResponse, error)) error {
	kinds := []history.Kind{
		history.Get, history.Get, history.Get, history.Put, history.Put, history.PutIfValue,
		history.PutIfValue, history.Delete,
	}
	c := history.Op{
		Kind:    kinds[rand.N(len(kinds))],
		Key:     fmt.Sprint("key/", rand.N(6)),
		Value:   fmt.Sprint("v", l.serial.Add(1)),
		IfValue: "none",
	}
	var term uint64
	l.locked(func() {
		term = l.term
		if l.values[c.Key] != "" {
			c.IfValue = l.values[c.Key]
		}
	})
	c.Begin = time.Since(l.began)
	answer, err := send(ctx, txnOf(c))
	c.End, c.Outcome = time.Since(l.began), history.Unknown
	if err == nil {
		c.Outcome = history.OK
		c.Conflict = !answer.Succeeded && c.Kind != history.Get
		c.Revision = answer.Header.Revision
		found := answer.Responses[0].GetResponsePut().GetPrevKv()
		if kvs := answer.Responses[0].GetResponseRange().GetKvs(); len(kvs) > 0 {
			found = kvs[0]
		}
		c.Found = string(found.GetValue())
		if answer.Header.RaftTerm < term {
			l.t.Errorf("raft_term falls from %d: %v", term, answer.Header)
		}
	}

	l.locked(func() {
		l.calls, l.term = append(l.calls, c), max(l.term, answer.GetHeader().GetRaftTerm())
		if answer.GetSucceeded() && c.Kind != history.Get {
			l.values[c.Key] = c.Value
		}
	})
	return err
}

func putOp(key, value string) *pb.RequestOp {
	return &pb.RequestOp{
		Request: &pb.RequestOp_RequestPut{
			RequestPut: &pb.PutRequest{Key: []byte(key), Value: []byte(value), PrevKv: true},
		},
	}
}

// txnOf returns c as a transaction whose first answer holds the key's former value.
func txnOf(c history.Op) *pb.TxnRequest {
	key := []byte(c.Key)
	get := []*pb.RequestOp{{
		Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key, Serializable: *staleReads}},
	}}
	put := []*pb.RequestOp{putOp(c.Key, c.Value)}
	switch c.Kind {
	case history.Get:
		return &pb.TxnRequest{Success: get}
	case history.Put:
		return &pb.TxnRequest{Success: put}
	case history.PutIfValue:
		holds := &pb.Compare{
			Key:         key,
			Target:      pb.Compare_VALUE,
			TargetUnion: &pb.Compare_Value{Value: []byte(c.IfValue)},
		}
		return &pb.TxnRequest{Compare: []*pb.Compare{holds}, Success: put, Failure: get}
	}

	remove := &pb.RequestOp{
		Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}},
	}
	return &pb.TxnRequest{Success: append(get, remove, putOp("key/deleted", c.Value))}
}

// overGRPC sends a lone operation as a Range or a Put, and the rest as a Txn.
func (l *load) overGRPC(ctx context.Context, q *pb.TxnRequest) (*pb.TxnResponse, error) {
	kv := pb.NewKVClient(l.anyNode())
	if len(q.Compare)+len(q.Success) > 1 {
		return kv.Txn(ctx, q, failFast)
	}
	if put := q.Success[0].GetRequestPut(); put != nil {
		a, err := kv.Put(ctx, put, failFast)
		return &pb.TxnResponse{
			Header:    a.GetHeader(),
			Succeeded: true,
			Responses: []*pb.ResponseOp{{Response: &pb.ResponseOp_ResponsePut{ResponsePut: a}}},
		}, err
	}

	a, err := kv.Range(ctx, q.Success[0].GetRequestRange(), failFast)
	return &pb.TxnResponse{
		Header:    a.GetHeader(),
		Responses: []*pb.ResponseOp{{Response: &pb.ResponseOp_ResponseRange{ResponseRange: a}}},
	}, err
}

func (l *load) overGateway(ctx context.Context, q *pb.TxnRequest) (*pb.TxnResponse, error) {
	r, err := request(ctx, l.cluster.Members[rand.N(len(l.conns))], http.MethodPost, "/v3/kv/txn", protojson.Format(q))
	if err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	switch {
	case err != nil || r.StatusCode == http.StatusServiceUnavailable || r.StatusCode == http.StatusGatewayTimeout:
		return nil, status.Error(codes.Unavailable, r.Status)
	case r.StatusCode != http.StatusOK:
		return nil, fmt.Errorf("%s: %s", r.Status, body)
	}
	answer := &pb.TxnResponse{}
	return answer, protojson.Unmarshal(body, answer)
}

// keepLog watches all keys with etcd's client, which moves to another node by itself.
func (l *load) keepLog(ctx context.Context) {
	for r := range l.client.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(1), clientv3.WithPrevKV()) {
		if r.Err() != nil && ctx.Err() == nil {
			l.t.Errorf("the watch of all keys: %v", r.Err())
		}
		for _, e := range r.Events {
			l.locked(func() { l.log = append(l.log, e) })
			l.logged.Store(e.Kv.ModRevision)
		}
	}
}

// keptRevisions is the history that compactions leave. Some watches start before it.
const keptRevisions = 100

// watch follows a prefix at one node for a while, and keeps asking for progress.
func (l *load) watch(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w := check.Watch{
		Prefix: []string{"key/", "key/1", "l"}[rand.N(3)],
		Start:  max(1, l.logged.Load()+1-rand.Int64N(2)*rand.Int64N(2*keptRevisions)),
	}
	defer l.locked(func() { l.watches = append(l.watches, w) })

	// it waits for a node that is down, and so meets one that lags
	stream, err := pb.NewWatchClient(l.anyNode()).Watch(ctx)
	if err != nil {
		return err
	}

	go func() {
		q := createWatch(&pb.WatchCreateRequest{
			Key:           []byte(w.Prefix),
			RangeEnd:      []byte(clientv3.GetPrefixRangeEnd(w.Prefix)),
			StartRevision: w.Start,
		})
		for stream.Send(q) == nil && testbed.Sleep(ctx, rand.N(40*time.Millisecond)) {
			q = progressRequest
		}
	}()
	for end := time.Now().Add(rand.N(2 * time.Second)); time.Now().Before(end); {
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		w.Messages = append(w.Messages, m)
		if m.Canceled {
			break
		}
	}
	return nil
}

func (l *load) compact(ctx context.Context) error {
	_, err := pb.NewKVClient(l.anyNode()).Compact(
		ctx, &pb.CompactionRequest{Revision: max(1, l.logged.Load()-keptRevisions)}, failFast,
	)
	if rpctypes.Error(err) == rpctypes.ErrCompacted {
		return nil
	}
	return err
}

// eventually repeats a call that is safe to repeat.
func (l *load) eventually(what string, try func(context.Context) error) {
	err := rig.Eventually(l.t.Context(), func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		return try(ctx)
	})
	if err != nil {
		l.t.Errorf("%s: %v", what, err)
	}
}

// counter is a key that is read and then incremented under a lock. If the lock is exclusive, its
// value is its version.
const counter = "counter"

func (l *load) countUnderLock(ctx context.Context) error {
	node := l.anyNode()
	lease, err := pb.NewLeaseClient(node).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 100_000}, failFast)
	if err != nil {
		return err
	}
	defer l.eventually("revoke a lock's lease", func(ctx context.Context) error {
		if _, err := l.client.Revoke(ctx, clientv3.LeaseID(lease.ID)); err != rpctypes.ErrLeaseNotFound {
			return err
		}
		return nil
	})

	lock, err := lockpb.NewLockClient(node).Lock(
		ctx, &lockpb.LockRequest{Name: []byte("lock"), Lease: lease.ID}, failFast,
	)
	if err != nil {
		return err
	}

	read, err := pb.NewKVClient(node).Range(ctx, &pb.RangeRequest{Key: []byte(counter)}, failFast)
	if err != nil {
		return err
	}

	next := int64(1)
	if len(read.Kvs) > 0 {
		next += read.Kvs[0].Version
	}

	// stops a write that arrives after its client gave up
	held := &pb.Compare{Key: lock.Key, Result: pb.Compare_GREATER}
	wrote, err := pb.NewKVClient(node).Txn(
		ctx,
		&pb.TxnRequest{
			Compare: []*pb.Compare{held},
			Success: []*pb.RequestOp{putOp(counter, strconv.FormatInt(next, 10))},
		},
		failFast,
	)
	if err == nil && !wrote.Succeeded {
		l.t.Errorf("the lock %s was lost", lock.Key)
	}
	return err
}

// outliveLease renews a lease once and waits for its key to go, which must not be early.
func (l *load) outliveLease(ctx context.Context) error {
	renewed := time.Now()
	lease, err := pb.NewLeaseClient(l.anyNode()).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 2}, failFast)
	if err != nil {
		return err
	}

	key, id := fmt.Sprintf("lease/%016x", lease.ID), clientv3.LeaseID(lease.ID)
	_, err = pb.NewKVClient(l.anyNode()).Put(ctx, &pb.PutRequest{Key: []byte(key), Lease: lease.ID}, failFast)
	if err != nil && rpctypes.Error(err) != rpctypes.ErrLeaseNotFound {
		return err
	}
	if err == nil && testbed.Sleep(ctx, rand.N(time.Second)) {
		asked := time.Now()
		if _, err := l.client.KeepAliveOnce(ctx, id); err == nil {
			renewed = asked
		}
	}

	l.eventually("wait for a lease's end", func(ctx context.Context) error { return hasKeys(ctx, l.client, key, 0) })
	if lived := time.Since(renewed); lived < time.Duration(lease.TTL)*time.Second {
		l.t.Errorf("a lease of %d s ended after %v", lease.TTL, lived)
	}
	return nil
}
