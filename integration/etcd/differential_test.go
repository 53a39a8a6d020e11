package etcd

import (
	"bytes"
	"cmp"
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"testing"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/testutil/testenv"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

var (
	firstSeed = flag.Uint64("seed", 1, "first seed of TestSameAsEtcd")
	seeds     = flag.Uint64("seeds", 1, "seeds of TestSameAsEtcd; several are played in every setting, and one only with the tag long")
	steps     = flag.Int("steps", 2000, "operations for each seed and setting")
)

// phases is the number of parts of a random run. The client spends each at the next node, so it
// comes to each of four nodes twice. Before every third part that node is restarted, after which
// its file answers in place of its memory.
const phases = 8

// setting is the cluster of a random run. Of four nodes, one has no replica. With users, Auth is
// switched on and off during the run.
type setting struct {
	nodes int
	users bool
}

// frequentSnapshots returns flags with which the subject keeps only a short log.
func frequentSnapshots() []string {
	if subject == rig.Etcd {
		return []string{"--snapshot-count", "200", "--snapshot-catchup-entries", "50"}
	}
	return []string{"--snapshot-threshold", "64KiB"}
}

// TestSameAsEtcd plays random operations to a keyspace and to etcd: every answer, event and error
// is the same, and so are headers, trailers, HTTP statuses and whether connections stay open.
func TestSameAsEtcd(t *testing.T) { besideEachRelease(t, compareRandomRuns) }

func compareRandomRuns(t *testing.T, r release) {
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		for i, s := range []setting{{4, true}, {4, false}, {1, true}, {1, false}} {
			// two settings still have each value of both fields
			if testenv.Quick() && *seeds == 1 && s.users != (s.nodes == 4) {
				continue
			}
			t.Run(fmt.Sprintf("seed=%d,nodes=%d,users=%t", seed, s.nodes, s.users), func(t *testing.T) {
				t.Parallel()
				random := &requests{Rand: rand.New(rand.NewPCG(seed, uint64(i))), release: r, revision: 1}
				g := &randomRun{pair: startPairOf(t, r, s.nodes, frequentSnapshots()...), random: random}
				if s.users {
					g.startUsers()
				}
				for phase := range phases {
					g.runPhase(phase)
				}
				g.checkCoverage()
			})
		}
	}
}

func (g *randomRun) runPhase(phase int) {
	g.moveTo(phase)
	if phase%3 == 1 && (subject != rig.Etcd || g.users == nil) { // etcd forgets its tokens
		g.restart(phase%2 == 0)
	}

	// a physical compaction has waited for only one node
	g.compactionPending = g.compactionPending || len(g.etcd.Members) > 1
	g.compareMember()
	g.openWatches()
	for step := *steps * phase / phases; step < *steps*(phase+1)/phases; step++ {
		g.where = fmt.Sprintf("step %d, revision %d, compacted %d: ", step, g.random.revision, g.random.compacted)
		if g.users != nil {
			g.stepAsRandomUser()
		} else {
			g.step()
		}
	}

	g.closeWatches()
	if len(g.subject.Members) > 3 && !g.subject.hasReplica(g.t) {
		g.phasesWithoutReplica++
	}
}

// randomRun is the sequence of random operations for one seed.
type randomRun struct {
	*pair
	random  *requests
	watches map[int64]*pb.WatchCreateRequest
	events  int
	users   *users // nil in a random run without any

	phasesWithoutReplica int

	compactions       []int64
	compactionPending bool // the last compaction was not physical, so etcd's hash may still change
	// fragile are the revisions that may have deleted a key and put it again. If etcd is compacted
	// at exactly such a revision, it loses the put, and exits at the next read of that key.
	fragile []int64
}

// checkCoverage fails a run whose random operations did not cover the intended cases.
func (g *randomRun) checkCoverage() {
	g.t.Logf("revision %d, %d events, outcomes %#v", g.random.revision, g.events, g.outcomes)
	for _, err := range []error{
		rpctypes.ErrEmptyKey, rpctypes.ErrKeyNotFound, rpctypes.ErrDuplicateKey, rpctypes.ErrCompacted,
		rpctypes.ErrFutureRev, rpctypes.ErrLeaseNotFound, rpctypes.ErrLeaseExist,
	} {
		if *steps >= 2000 && g.outcomes[err.Error()] == 0 {
			g.t.Errorf("no operation met %q", err)
		}
	}
	if g.events < *steps/10 {
		g.t.Errorf("only %d events were compared", g.events)
	}
	if len(g.subject.Members) > 3 && g.phasesWithoutReplica == 0 {
		g.t.Error("the client never talked to a node without a replica")
	}
	if g.users != nil {
		g.checkUserCoverage()
	}
}

func (g *randomRun) step() {
	switch r, n := g.random, g.random.IntN(200); {
	case n < 110:
		g.write()
	case n < 150, n < 162 && g.release < etcd37: // RangeStream is new in 3.7
		compareCall[*pb.RangeResponse](g, pb.KV_Range_FullMethodName, "/v3/kv/range", r.anyRange())
	case n < 162:
		q := oneOf(r, r.plainRange, r.plainRange, r.anyRange)()
		// etcd would sort each chunk by the target, and so skip or repeat keys
		if q.SortOrder == pb.RangeRequest_NONE {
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

// compareCall compares a call, mostly over gRPC and else over the JSON gateway. It reports whether
// etcd accepted the call.
func compareCall[R proto.Message](g *randomRun, method, path string, request proto.Message) bool {
	defer g.actAs(g.senderOf(request))()
	// dropLeasesAs37 does not read JSON
	if !g.random.oneIn(4) || (g.release == etcd37 && losesLeasesAt37(request)) {
		_, err := call[R](g.pair, method, request)
		return err == nil
	}
	return g.post(path, g.json(request)).Status == http.StatusOK
}

// json writes a request in one of the spellings that the gateway takes.
func (g *randomRun) json(request proto.Message) string {
	body, err := protojson.MarshalOptions{
		UseProtoNames:  g.random.oneIn(2),
		UseEnumNumbers: g.random.oneIn(2),
	}.Marshal(request)
	must(g.t, err)
	return string(body)
}

// compareState ends the run if the stores have diverged.
func (g *randomRun) compareState(after any) {
	defer g.actAs(rootUser)()
	before := g.differences
	request := []any{"all keys after", after}
	all, err := compareBoth(g.pair, request, func(ctx context.Context, s *side) (*pb.RangeResponse, error) {
		return pb.NewKVClient(s.conn).Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	})
	must(g.t, err)
	if g.differences > before {
		g.t.Fatal("the stores differ after that request")
	}
	g.random.revision = all.Header.Revision
}

func (g *randomRun) write() {
	var q proto.Message
	before := g.random.revision
	switch n := g.random.IntN(20); {
	case n < 8:
		q = g.random.put()
		compareCall[*pb.PutResponse](g, pb.KV_Put_FullMethodName, "/v3/kv/put", q)
	case n < 9:
		q = g.random.deleteRange()
		compareCall[*pb.DeleteRangeResponse](g, pb.KV_DeleteRange_FullMethodName, "/v3/kv/deleterange", q)
	default:
		q = g.random.txn(g.random.IntN(3))
		compareCall[*pb.TxnResponse](g, pb.KV_Txn_FullMethodName, "/v3/kv/txn", q)
	}

	g.compareState(q)
	if txn, ok := q.(*pb.TxnRequest); ok && g.random.revision > before && len(putsAfterDelete(txn)) > 0 {
		g.fragile = append(g.fragile, g.random.revision)
	}
}

func (g *randomRun) lease() {
	switch id := g.random.lease(); g.random.IntN(8) {
	case 0, 1, 2:
		compareCall[*pb.LeaseGrantResponse](g, pb.Lease_LeaseGrant_FullMethodName, "/v3/lease/grant", g.random.grant())
	case 3:
		q := &pb.LeaseRevokeRequest{ID: id}
		compareCall[*pb.LeaseRevokeResponse](g, pb.Lease_LeaseRevoke_FullMethodName, "/v3/lease/revoke", q)
		g.compareState(q)
	case 4:
		compareCall[*pb.LeaseKeepAliveResponse](
			g,
			pb.Lease_LeaseKeepAlive_FullMethodName,
			"/v3/lease/keepalive",
			&pb.LeaseKeepAliveRequest{ID: id},
		)
	case 5:
		compareCall[*pb.LeaseLeasesResponse](
			g, pb.Lease_LeaseLeases_FullMethodName, "/v3/lease/leases", &pb.LeaseLeasesRequest{},
		)
	default:
		q := &pb.LeaseTimeToLiveRequest{ID: id, Keys: !g.random.oneIn(4)}
		compareCall[*pb.LeaseTimeToLiveResponse](g, pb.Lease_LeaseTimeToLive_FullMethodName, "/v3/lease/timetolive", q)
	}
}

func (g *randomRun) compact() {
	g.compareEvents() // else it depends on timing whether a watch is overtaken
	q := &pb.CompactionRequest{Revision: g.random.someRevision(), Physical: g.random.oneIn(2)}
	if slices.Contains(g.fragile, q.Revision) {
		return
	}
	if compareCall[*pb.CompactionResponse](g, pb.KV_Compact_FullMethodName, "/v3/kv/compaction", q) {
		g.random.compacted = q.Revision
		g.compactions = append(g.compactions, q.Revision)
		g.compactionPending = !q.Physical
	}
}

func (g *randomRun) hash() {
	q := &pb.HashKVRequest{Revision: rarely(g.random, 2, g.random.someRevision())}
	// etcd answers from a cache, with the hash from before that compaction
	if slices.Contains(g.compactions, q.Revision) {
		return
	}
	defer g.actAs(g.senderOf(q))()
	compareBoth(g.pair, q, func(ctx context.Context, s *side) (*pb.HashKVResponse, error) {
		h, err := pb.NewMaintenanceClient(s.conn).HashKV(ctx, q)
		if err == nil && g.compactionPending {
			h.Hash = 0
		}
		if err == nil && s == g.etcd && g.release == etcd35 { // the field is new in 3.6
			h.HashRevision = cmp.Or(q.Revision, h.Header.Revision)
		}
		return h, err
	})
}

// underAlarm raises NOSPACE by hand for a few operations.
func (g *randomRun) underAlarm() {
	// of two reasons to refuse a put, etcd names the alarm and a keyspace the missing right
	defer g.actAs(rootUser)()
	alarm := func(actions ...pb.AlarmRequest_AlarmAction) {
		for _, action := range actions {
			compareBoth(g.pair, action, func(ctx context.Context, s *side) (*pb.AlarmResponse, error) {
				return pb.NewMaintenanceClient(s.conn).Alarm(ctx, &pb.AlarmRequest{
					Action:   action,
					MemberID: s.member,
					Alarm:    pb.AlarmType_NOSPACE,
				})
			})
		}
	}
	alarm(pb.AlarmRequest_ACTIVATE, pb.AlarmRequest_GET)
	g.random.noSpace = true
	for range 6 {
		oneOf(g.random, g.write, g.write, g.lease)()
	}
	g.random.noSpace = false
	alarm(pb.AlarmRequest_DEACTIVATE, pb.AlarmRequest_GET, pb.AlarmRequest_DEACTIVATE)
}

// openWatches opens root's streams, with watch 0 on the whole history.
func (g *randomRun) openWatches() {
	defer g.actAs(rootUser)()
	g.openStreams()
	g.watch(&pb.WatchCreateRequest{
		Key:           []byte{0},
		RangeEnd:      []byte{0},
		StartRevision: g.random.compacted + 1,
		PrevKv:        true,
	})
}

// openStreams opens a stream of watches at each side. The stream keeps the login of g.caller, even
// after that has changed.
func (g *randomRun) openStreams() {
	for _, s := range g.sides() {
		var err error
		s.watches, err = openWatchStream(s.as(g.t.Context(), g.caller), s.conn)
		must(g.t, err)
	}
	g.watches = map[int64]*pb.WatchCreateRequest{}
}

func (g *randomRun) closeWatches() {
	if len(g.watches) > 0 { // a stream without watches reports no progress
		g.compareEvents()
	}
	var headers []metadata.MD
	for _, s := range g.sides() {
		header, err := s.watches.stream.Header()
		must(g.t, err)
		headers = append(headers, header)
		s.watches.close()
	}
	g.wantSame("the header of a stream of watches", headers[0], headers[1])
}

func (g *randomRun) control(q *pb.WatchRequest) *pb.WatchResponse {
	answer, err := compareBoth(g.pair, q, func(ctx context.Context, s *side) (*pb.WatchResponse, error) {
		return s.watches.control(ctx, q)
	})
	must(g.t, err)
	return answer
}

func (g *randomRun) watch(q *pb.WatchCreateRequest) {
	switch created := g.control(createWatch(q)); {
	case created.Canceled:
	case q.StartRevision != 0 && q.StartRevision < g.random.compacted:
		g.control(nil)
		g.control(cancelWatch(created.WatchId)) // etcd reports no progress until then
	default:
		g.watches[created.WatchId] = q
	}
}

func (g *randomRun) cancel() {
	if id := oneOf(g.random, slices.Sorted(maps.Keys(g.watches))...); id != 0 {
		g.compareEvents()
		g.control(cancelWatch(id))
		delete(g.watches, id)
	}
}

// compareEvents waits until every watch has caught up, and compares what each has received.
func (g *randomRun) compareEvents() {
	defer g.actAs(rootUser)()
	// a late answer to an earlier progress request cannot name this one
	goal := g.random.revision + 1
	for _, q := range g.watches {
		// etcd reports no progress while a watch waits for its start
		goal = max(goal, q.StartRevision)
	}

	for g.random.revision < goal {
		put, err := call[*pb.PutResponse](g.pair, pb.KV_Put_FullMethodName, &pb.PutRequest{Key: []byte("a")})
		must(g.t, err)
		g.random.revision = put.Header.Revision
	}

	compareBoth(g.pair, progressRequest, func(ctx context.Context, s *side) (*pb.WatchResponse, error) {
		return s.watches.progress(ctx, g.random.revision)
	})
	for id, q := range g.watches {
		all, _ := compareBoth(g.pair, q, func(ctx context.Context, s *side) (*pb.WatchResponse, error) {
			r, firstBatch := s.watches.take(id)
			if s.Server == rig.Etcd {
				return r, rewatchFirstBatch(ctx, s.conn, q, r.Events[:firstBatch])
			}
			return r, nil
		})
		g.events += len(all.Events)
	}
	if stray := g.subject.watches.events; len(stray) > 0 {
		g.t.Fatalf("%sevents of no watch: %v", g.where, stray)
	}
}

// TestLargeSameAsEtcd compares requests at the limit of size, and answers that take several
// messages.
func TestLargeSameAsEtcd(t *testing.T) { besideEachRelease(t, compareLarge) }

func compareLarge(t *testing.T, r release) {
	g := &randomRun{pair: startPair(t, r), random: &requests{release: r, revision: 1}}
	g.openWatches()
	g.watch(&pb.WatchCreateRequest{RangeEnd: []byte{0}, PrevKv: true, Fragment: true})
	for batch := range 24 {
		q := &pb.TxnRequest{}
		for i := range 128 {
			put := &pb.PutRequest{
				Key:   fmt.Appendf(nil, "key/%d", (batch*128+i)*7%2500),
				Value: bytes.Repeat([]byte{byte(batch)}, 8*i),
			}
			q.Success = append(q.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
		call[*pb.TxnResponse](g.pair, pb.KV_Txn_FullMethodName, q)
	}

	for i, size := range []int{1535 << 10, 1535 << 10, 1536 << 10, 2 << 20} {
		call[*pb.PutResponse](g.pair, pb.KV_Put_FullMethodName, &pb.PutRequest{
			Key:   fmt.Appendf(nil, "large/%d", i),
			Value: make([]byte, size),
		})
	}

	for _, size := range []int{1 << 10, 40 << 10, 41 << 10} { // bbolt's keys end at 32 KiB
		call[*pb.PutResponse](g.pair, pb.KV_Put_FullMethodName, &pb.PutRequest{Key: bytes.Repeat([]byte("k"), size)})
	}
	read := func() {
		for _, q := range []*pb.RangeRequest{
			{}, {Limit: 1500}, {Revision: 20}, {KeysOnly: true, Limit: 2500}, {CountOnly: true},
		} {
			q.Key, q.RangeEnd = []byte("k"), []byte{0}
			call[*pb.RangeResponse](g.pair, pb.KV_Range_FullMethodName, q)
			if r >= etcd37 {
				call[*pb.RangeStreamResponse](g.pair, pb.KV_RangeStream_FullMethodName, q)
			}
		}
	}
	read()
	g.compareState("the puts")
	g.closeWatches()
	g.restart(false)
	read()
	g.openWatches()
	g.watch(&pb.WatchCreateRequest{RangeEnd: []byte{0}, PrevKv: true, Fragment: true})
	call[*pb.DeleteRangeResponse](
		g.pair,
		pb.KV_DeleteRange_FullMethodName,
		&pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, PrevKv: true},
	)
	g.compareState("the delete")
	g.closeWatches()
}
