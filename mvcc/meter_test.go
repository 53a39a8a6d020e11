package mvcc_test

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"flotilla"
	"flotilla/mvcc"
	"flotilla/mvcc/mvccwire"
)

// limit is a Meter that allows a fixed amount.
type limit struct {
	bytes, peak, refused, staged int64
	stop                         error
}

func (l *limit) Reserve(total int64) bool {
	if total > l.bytes {
		l.refused = total
		return false
	}
	l.Insist(total)
	return true
}

func (l *limit) Stage(total int64) bool {
	l.staged = max(l.staged, total)
	return total <= l.bytes
}

func (l *limit) Insist(total int64) { l.peak = max(l.peak, total) }
func (l *limit) Yield() error       { return l.stop }

// scatter writes that many keys, not in their order and each in a revision of its own.
func (r *replica) scatter(keys int) {
	batch := make([][]byte, keys)
	for i := range batch {
		batch[i] = put(fmt.Sprintf("%06d", i*7919%keys), 20+i%7)
	}
	for part := range slices.Chunk(batch, 5000) {
		r.apply(part...)
	}
}

func readRange(t *testing.T, answer []byte) *pb.RangeResponse {
	t.Helper()
	a, err := mvccwire.ReadAnswer(answer)
	must(t, err)
	var response pb.RangeResponse
	must(t, proto.Unmarshal(a.Message, &response))
	return &response
}

func TestLongRangesAreRightInLittleMemory(t *testing.T) {
	const keys = 70_000 // more than a query sorts at once
	r := start(t, mvcc.Options{})
	r.scatter(keys)
	all := readRange(t, r.query(request(mvccwire.OpRange, everything(0)))).Kvs
	if len(all) != keys || !slices.IsSortedFunc(all, func(a, b *mvccpb.KeyValue) int { return bytes.Compare(a.Key, b.Key) }) {
		t.Fatalf("%d keys, or not in order", len(all))
	}
	byMod := slices.SortedFunc(slices.Values(all), func(a, b *mvccpb.KeyValue) int { return cmp.Compare(a.ModRevision, b.ModRevision) })
	backwards := slices.Clone(all)
	slices.Reverse(backwards)
	for _, c := range []struct {
		target pb.RangeRequest_SortTarget
		order  pb.RangeRequest_SortOrder
		want   []*mvccpb.KeyValue
	}{{want: all}, {pb.RangeRequest_KEY, pb.RangeRequest_DESCEND, backwards}, {pb.RangeRequest_MOD, pb.RangeRequest_ASCEND, byMod}} {
		for _, n := range []int{1, 6000, keys} {
			q, meter := everything(0), &limit{bytes: 16 << 20}
			q.SortTarget, q.SortOrder, q.Limit, q.KeysOnly = c.target, c.order, int64(n), n == 6000
			answer, err := r.QueryMetered(request(mvccwire.OpRange, q), meter)
			must(t, err)
			got := readRange(t, answer)
			same := func(a, b *mvccpb.KeyValue) bool {
				return bytes.Equal(a.Key, b.Key) && a.ModRevision == b.ModRevision && (q.KeysOnly || bytes.Equal(a.Value, b.Value))
			}
			if !slices.EqualFunc(got.Kvs, c.want[:n], same) || got.Count != keys || got.More != (n < keys) || meter.peak < int64(len(answer)) {
				t.Errorf("%v: %d pairs of %d, more %t; %d bytes reserved for %d", q, len(got.Kvs), got.Count, got.More, meter.peak, len(answer))
			}
		}
	}
}

func TestQueryAsksForAllItsMemoryAtOnce(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.fill(2, 1<<20)
	query := txn(slices.Repeat([]proto.Message{everything(0)}, 10)...)
	short := &limit{bytes: 8 << 20}
	if _, err := r.QueryMetered(query, short); !errors.Is(err, mvcc.ErrNoMemory) || short.refused < 20<<20 || short.refused > 23<<20 {
		t.Fatalf("%v, having asked for %d bytes", err, short.refused)
	}
	answer, err := r.QueryMetered(query, &limit{bytes: short.refused})
	if must(t, err); !bytes.Equal(answer, r.query(query)) {
		t.Fatal("the answer differs from that without a meter")
	}
}

func TestMeterEndsALongQueryAndLeavesTheMachineServing(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.scatter(5000)
	gone, query := errors.New("the caller has left"), request(mvccwire.OpRange, everything(0))
	if _, err := r.QueryMetered(query, &limit{bytes: 1 << 30, stop: gone}); err != gone {
		t.Fatalf("%v, want %v", err, gone)
	}
	if got := readRange(t, r.query(query)); len(got.Kvs) != 5000 {
		t.Fatalf("%d keys afterwards", len(got.Kvs))
	}
}

// Replicas differ in their memory, and must not differ in their state.
func TestOutcomeOfACommandDoesNotDependOnMemory(t *testing.T) {
	rich, poor := start(t, mvcc.Options{}), start(t, mvcc.Options{})
	rich.fill(8, 1<<20)
	poor.fill(8, 1<<20)
	for _, c := range []struct {
		lists      int
		rich, poor error
	}{{7, nil, mvccwire.ErrAnswerDropped}, {8, mvccwire.ErrAnswerTooLarge, mvccwire.ErrAnswerTooLarge}} {
		command := txn(append([]proto.Message{&pb.PutRequest{Key: []byte("a")}}, slices.Repeat([]proto.Message{everything(0)}, c.lists)...)...)
		rich.expect(c.rich, command)
		poor.index++
		meter := &limit{bytes: 1 << 20}
		results, err := poor.ApplyMetered([]flotilla.Command{{Index: poor.index, Term: 1, Data: command}}, meter)
		must(t, err)
		if _, err := mvccwire.ReadAnswer(results[0]); err != c.poor || meter.peak > meter.bytes || !bytes.Equal(rich.state(), poor.state()) {
			t.Errorf("%d lists: %v in %d bytes, want %v and equal states", c.lists, err, meter.peak, c.poor)
		}
	}
}

func TestChangesAreCountedAndGoToTheFileWithoutMemory(t *testing.T) {
	const flushBytes = 512 << 10
	var states [2][]byte
	for i, c := range []struct{ memory, minStaged, maxStaged int64 }{
		{1 << 30, 2 * flushBytes, 4 * flushBytes}, {0, flushBytes / 8, flushBytes / 2},
	} {
		r, meter := start(t, mvcc.Options{FlushBytes: flushBytes}), &limit{bytes: c.memory}
		r.scatter(10_000)
		all := request(mvccwire.OpDeleteRange, &pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
		results, err := r.ApplyMetered([]flotilla.Command{{Index: r.index + 1, Term: 1, Data: all}}, meter)
		must(t, err)
		if meter.staged < c.minStaged || meter.staged > c.maxStaged {
			t.Errorf("with %d bytes of memory, a delete has %d bytes of changes at a time, want %d to %d", c.memory, meter.staged, c.minStaged, c.maxStaged)
		}
		states[i] = append(r.state(), results[0]...)
	}
	if !bytes.Equal(states[0], states[1]) {
		t.Error("the state or the answer depends on the memory")
	}
}
