package etcd

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"flotilla/integration/etcd/rig"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

var (
	firstSeed = flag.Uint64("seed", 1, "first seed of TestSameAsEtcd")
	seeds     = flag.Uint64("seeds", 2, "seeds of TestSameAsEtcd")
	steps     = flag.Int("steps", 2000, "operations for each seed")
)

// restarts is how often a seed restarts the subject. After a restart its file answers in place of its memory.
const restarts = 3

// frequentSnapshots returns flags with which the subject keeps only a short log.
func frequentSnapshots() []string {
	if subject == rig.Etcd {
		return []string{"--snapshot-count", "200", "--snapshot-catchup-entries", "50"}
	}
	return []string{"--snapshot-threshold", "64KiB"}
}

// TestSameAsEtcd plays random operations to a keyspace and to etcd: every answer, event and error is the same.
func TestSameAsEtcd(t *testing.T) {
	t.Parallel()
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			g := &game{pair: startPair(t, frequentSnapshots()...), draw: &requests{Rand: rand.New(rand.NewPCG(seed, 0)), revision: 1}}
			g.openWatches()
			for step := range *steps {
				g.where = fmt.Sprintf("step %d, revision %d, compacted %d: ", step, g.draw.revision, g.draw.compacted)
				if every := *steps/(restarts+1) + 1; step%every == every-1 {
					g.closeWatches()
					g.restart(step/every%2 == 1)
					g.openWatches()
				}
				g.step()
			}
			g.closeWatches()
			g.checkReach()
		})
	}
}

// game is one seed's run.
type game struct {
	*pair
	draw    *requests
	watches map[int64]*pb.WatchCreateRequest
	events  int

	compactions []int64
	sweeping    bool // the last compaction was not physical, so etcd's hash may still change
	// fragile are the revisions that may have deleted a key and put it again. If etcd is compacted at exactly such a revision,
	// it loses the put, and exits at the next read of that key.
	fragile []int64
}

// checkReach fails a run whose operations missed what they are meant to reach.
func (g *game) checkReach() {
	g.t.Logf("revision %d, %d events, outcomes %#v", g.draw.revision, g.events, g.outcomes)
	for _, err := range []error{rpctypes.ErrEmptyKey, rpctypes.ErrKeyNotFound, rpctypes.ErrDuplicateKey, rpctypes.ErrCompacted, rpctypes.ErrFutureRev, rpctypes.ErrLeaseNotFound, rpctypes.ErrLeaseExist} {
		if *steps >= 2000 && g.outcomes[err.Error()] == 0 {
			g.t.Errorf("no operation met %q", err)
		}
	}
	if g.events < *steps/10 {
		g.t.Errorf("only %d events were compared", g.events)
	}
}

func (g *game) step() {
	switch r, n := g.draw, g.draw.IntN(200); {
	case n < 110:
		g.write()
	case n < 150:
		play[*pb.RangeResponse](g, pb.KV_Range_FullMethodName, "/v3/kv/range", r.anyRange())
	case n < 162:
		q := oneOf(r, r.plainRange, r.plainRange, r.anyRange)()
		if q.SortOrder == pb.RangeRequest_NONE { // etcd would sort each chunk by the target, and so skip or repeat keys
			q.SortTarget = pb.RangeRequest_KEY
		}
		call[*pb.RangeStreamResponse](g.pair, pb.KV_RangeStream_FullMethodName, q)
	case n < 187:
		g.lease()
	case n < 194:
		g.watch(r.watch())
	case n < 196:
		g.cancel()
	case n < 198:
		g.compact()
	case n < 199:
		g.hash()
	default:
		g.underAlarm()
	}
}

// play compares a call, mostly over gRPC and else over the JSON gateway.
func play[R proto.Message](g *game, method, path string, request proto.Message) {
	if !g.draw.oneIn(6) {
		call[R](g.pair, method, request)
		return
	}
	body, err := protojson.MarshalOptions{UseProtoNames: g.draw.oneIn(2), UseEnumNumbers: g.draw.oneIn(2)}.Marshal(request)
	must(g.t, err)
	g.post(path, string(body))
}

// compareState ends the run if the stores have parted.
func (g *game) compareState(after any) {
	before := g.differences
	all, err := both(g.pair, after, func(ctx context.Context, s *side) (*pb.RangeResponse, error) {
		return pb.NewKVClient(s.conn).Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	})
	if must(g.t, err); g.differences > before {
		g.t.Fatal("the stores differ after that request")
	}
	g.draw.revision = all.Header.Revision
}

func (g *game) write() {
	var q proto.Message
	before := g.draw.revision
	switch n := g.draw.IntN(20); {
	case n < 8:
		q = g.draw.put()
		play[*pb.PutResponse](g, pb.KV_Put_FullMethodName, "/v3/kv/put", q)
	case n < 9:
		q = g.draw.deleteRange()
		play[*pb.DeleteRangeResponse](g, pb.KV_DeleteRange_FullMethodName, "/v3/kv/deleterange", q)
	default:
		q = g.draw.txn(g.draw.IntN(3))
		play[*pb.TxnResponse](g, pb.KV_Txn_FullMethodName, "/v3/kv/txn", q)
	}
	g.compareState(q)
	if txn, ok := q.(*pb.TxnRequest); ok && g.draw.revision > before && len(putsAfterDelete(txn)) > 0 {
		g.fragile = append(g.fragile, g.draw.revision)
	}
}

func (g *game) lease() {
	switch id := g.draw.lease(); g.draw.IntN(8) {
	case 0, 1, 2:
		play[*pb.LeaseGrantResponse](g, pb.Lease_LeaseGrant_FullMethodName, "/v3/lease/grant", g.draw.grant())
	case 3:
		q := &pb.LeaseRevokeRequest{ID: id}
		play[*pb.LeaseRevokeResponse](g, pb.Lease_LeaseRevoke_FullMethodName, "/v3/lease/revoke", q)
		g.compareState(q)
	case 4:
		call[*pb.LeaseKeepAliveResponse](g.pair, pb.Lease_LeaseKeepAlive_FullMethodName, &pb.LeaseKeepAliveRequest{ID: id})
	case 5:
		call[*pb.LeaseLeasesResponse](g.pair, pb.Lease_LeaseLeases_FullMethodName, &pb.LeaseLeasesRequest{})
	default:
		call[*pb.LeaseTimeToLiveResponse](g.pair, pb.Lease_LeaseTimeToLive_FullMethodName, &pb.LeaseTimeToLiveRequest{ID: id, Keys: !g.draw.oneIn(4)})
	}
}

func (g *game) compact() {
	g.compareEvents() // else it depends on timing whether a watch is overtaken
	q := &pb.CompactionRequest{Revision: g.draw.someRevision(), Physical: g.draw.oneIn(2)}
	if slices.Contains(g.fragile, q.Revision) {
		return
	}
	if _, err := call[*pb.CompactionResponse](g.pair, pb.KV_Compact_FullMethodName, q); err == nil {
		g.draw.compacted, g.compactions, g.sweeping = q.Revision, append(g.compactions, q.Revision), !q.Physical
	}
}

func (g *game) hash() {
	q := &pb.HashKVRequest{Revision: seldom(g.draw, 2, g.draw.someRevision())}
	if slices.Contains(g.compactions, q.Revision) { // etcd answers from a cache, with the hash from before that compaction
		return
	}
	both(g.pair, q, func(ctx context.Context, s *side) (*pb.HashKVResponse, error) {
		h, err := pb.NewMaintenanceClient(s.conn).HashKV(ctx, q)
		if err == nil && g.sweeping {
			h.Hash = 0
		}
		return h, err
	})
}

// underAlarm raises NOSPACE by hand for a few operations.
func (g *game) underAlarm() {
	alarm := func(actions ...pb.AlarmRequest_AlarmAction) {
		for _, action := range actions {
			both(g.pair, action, func(ctx context.Context, s *side) (*pb.AlarmResponse, error) {
				return pb.NewMaintenanceClient(s.conn).Alarm(ctx, &pb.AlarmRequest{Action: action, MemberID: s.member, Alarm: pb.AlarmType_NOSPACE})
			})
		}
	}
	alarm(pb.AlarmRequest_ACTIVATE, pb.AlarmRequest_GET)
	for range 6 {
		oneOf(g.draw, g.write, g.write, g.lease)()
	}
	alarm(pb.AlarmRequest_DEACTIVATE, pb.AlarmRequest_GET, pb.AlarmRequest_DEACTIVATE)
}

// openWatches opens the streams, with watch 0 on the whole history.
func (g *game) openWatches() {
	for _, s := range g.sides() {
		var err error
		s.watches, err = openWatchStream(g.t.Context(), s.conn)
		must(g.t, err)
	}
	g.watches = map[int64]*pb.WatchCreateRequest{}
	g.watch(&pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}, StartRevision: g.draw.compacted + 1, PrevKv: true})
}

func (g *game) closeWatches() {
	g.compareEvents()
	for _, s := range g.sides() {
		s.watches.close()
	}
}

func (g *game) control(q *pb.WatchRequest) *pb.WatchResponse {
	answer, err := both(g.pair, q, func(ctx context.Context, s *side) (*pb.WatchResponse, error) { return s.watches.control(ctx, q) })
	must(g.t, err)
	return answer
}

func (g *game) watch(q *pb.WatchCreateRequest) {
	switch created := g.control(createWatch(q)); {
	case created.Canceled:
	case q.StartRevision > 0 && q.StartRevision < g.draw.compacted:
		g.control(nil)
		g.control(cancelWatch(created.WatchId)) // etcd reports no progress until then
	default:
		g.watches[created.WatchId] = q
	}
}

func (g *game) cancel() {
	if id := oneOf(g.draw, slices.Sorted(maps.Keys(g.watches))...); id != 0 {
		g.compareEvents()
		g.control(cancelWatch(id))
		delete(g.watches, id)
	}
}

// compareEvents waits until every watch has caught up, and compares what each has received.
func (g *game) compareEvents() {
	goal := g.draw.revision + 1 // a late answer to an earlier question for progress cannot name this one
	for _, q := range g.watches {
		goal = max(goal, q.StartRevision) // etcd reports no progress while a watch waits for its start
	}
	for g.draw.revision < goal {
		put, err := call[*pb.PutResponse](g.pair, pb.KV_Put_FullMethodName, &pb.PutRequest{Key: []byte("a")})
		must(g.t, err)
		g.draw.revision = put.Header.Revision
	}
	both(g.pair, askProgress, func(ctx context.Context, s *side) (*pb.WatchResponse, error) {
		return s.watches.progress(ctx, g.draw.revision)
	})
	for id, q := range g.watches {
		all, _ := both(g.pair, q, func(ctx context.Context, s *side) (*pb.WatchResponse, error) {
			r := s.watches.take(id)
			if s == g.etcd && q.PrevKv {
				return r, s.addFirstPrevs(ctx, r)
			}
			return r, nil
		})
		g.events += len(all.Events)
	}
	if stray := g.subject.watches.events; len(stray) > 0 {
		g.t.Fatalf("%sevents of no watch: %v", g.where, stray)
	}
}

// addFirstPrevs makes up for a race in etcd. It starts a watch before it notes the option prev_kv, so the first events may go out
// without their previous pairs. This looks them up as etcd would have. No compaction has come since they were sent.
func (s *side) addFirstPrevs(ctx context.Context, r *pb.WatchResponse) error {
	for _, e := range r.Events {
		if e.PrevKv != nil {
			break
		}
		if e.Kv.CreateRevision == e.Kv.ModRevision {
			continue
		}
		before, err := pb.NewKVClient(s.conn).Range(ctx, &pb.RangeRequest{Key: e.Kv.Key, Revision: e.Kv.ModRevision - 1})
		if err != nil && rpctypes.Error(err) != rpctypes.ErrCompacted {
			return err
		}
		if len(before.GetKvs()) > 0 {
			e.PrevKv = before.Kvs[0]
		}
	}
	return nil
}

// TestLargeSameAsEtcd compares requests at the limit of size, and answers that take several messages.
func TestLargeSameAsEtcd(t *testing.T) {
	t.Parallel()
	g := &game{pair: startPair(t), draw: &requests{revision: 1}}
	g.openWatches()
	g.watch(&pb.WatchCreateRequest{RangeEnd: []byte{0}, PrevKv: true, Fragment: true})
	for batch := range 24 {
		q := &pb.TxnRequest{}
		for i := range 128 {
			put := &pb.PutRequest{Key: fmt.Appendf(nil, "key/%d", (batch*128+i)*7%2500), Value: bytes.Repeat([]byte{byte(batch)}, 8*i)}
			q.Success = append(q.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
		call[*pb.TxnResponse](g.pair, pb.KV_Txn_FullMethodName, q)
	}
	for i, size := range []int{1535 << 10, 1535 << 10, 1536 << 10, 2 << 20} {
		call[*pb.PutResponse](g.pair, pb.KV_Put_FullMethodName, &pb.PutRequest{Key: fmt.Appendf(nil, "large/%d", i), Value: make([]byte, size)})
	}
	for _, size := range []int{1 << 10, 40 << 10, 41 << 10} { // bbolt's keys end at 32 KiB
		call[*pb.PutResponse](g.pair, pb.KV_Put_FullMethodName, &pb.PutRequest{Key: bytes.Repeat([]byte("k"), size)})
	}
	read := func() {
		for _, q := range []*pb.RangeRequest{{}, {Limit: 1500}, {Revision: 20}, {KeysOnly: true, Limit: 2500}, {CountOnly: true}} {
			q.Key, q.RangeEnd = []byte("k"), []byte{0}
			call[*pb.RangeResponse](g.pair, pb.KV_Range_FullMethodName, q)
			call[*pb.RangeStreamResponse](g.pair, pb.KV_RangeStream_FullMethodName, q)
		}
	}
	read()
	g.compareState("the puts")
	g.closeWatches()
	g.restart(false)
	read()
	g.openWatches()
	g.watch(&pb.WatchCreateRequest{RangeEnd: []byte{0}, PrevKv: true, Fragment: true})
	call[*pb.DeleteRangeResponse](g.pair, pb.KV_DeleteRange_FullMethodName, &pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, PrevKv: true})
	g.compareState("the delete")
	g.closeWatches()
}
