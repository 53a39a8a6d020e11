package mvcc_test

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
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

func TestQueryAsksForAllItsMemoryAtOnce(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.fill(2, 1<<20)
	query := txn(slices.Repeat([]proto.Message{everything(0)}, 10)...)
	short := &limit{bytes: 8 << 20}
	_, err := r.QueryMetered(query, short)
	if !errors.Is(err, mvcc.ErrNoMemory) || short.refused < 20<<20 || short.refused > 23<<20 {
		t.Fatalf("%v, having asked for %d bytes", err, short.refused)
	}
	answer, err := r.QueryMetered(query, &limit{bytes: short.refused})
	must(t, err)
	if !bytes.Equal(answer, r.query(query)) {
		t.Fatal("the answer differs from that without a meter")
	}
}

func TestMeterEndsALongQueryAndLeavesTheMachineServing(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.scatter(5000)
	gone := errors.New("the caller has left")
	query := request(mvccwire.OpRange, everything(0))
	if _, err := r.QueryMetered(query, &limit{bytes: 1 << 30, stop: gone}); err != gone {
		t.Fatalf("%v, want %v", err, gone)
	}
	if got := readRange(t, r.query(query)); len(got.Kvs) != 5000 {
		t.Fatalf("%d keys afterwards", len(got.Kvs))
	}
}

func TestChangesAreCountedAndGoToTheFileWithoutMemory(t *testing.T) {
	const flushBytes = 512 << 10
	var states [2][]byte
	for i, c := range []struct{ memory, minStaged, maxStaged int64 }{
		{1 << 30, 2 * flushBytes, 4 * flushBytes}, {0, flushBytes / 8, flushBytes / 2},
	} {
		r := start(t, mvcc.Options{FlushBytes: flushBytes})
		meter := &limit{bytes: c.memory}
		r.scatter(10_000)
		all := request(mvccwire.OpDeleteRange, &pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
		results, err := r.ApplyMetered([]flotilla.Command{{Index: r.index + 1, Term: 1, Data: all}}, meter)
		must(t, err)
		if meter.staged < c.minStaged || meter.staged > c.maxStaged {
			t.Errorf("with %d bytes of memory, a delete has %d bytes of changes at a time, want %d to %d",
				c.memory, meter.staged, c.minStaged, c.maxStaged)
		}
		states[i] = append(r.state(), results[0]...)
	}
	if !bytes.Equal(states[0], states[1]) {
		t.Error("the state or the answer depends on the memory")
	}
}
