package mvcc_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/testutil/testenv"
	"flotilla/mvcc"
)

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	m.Run()
}

var must = testenv.Must

// replica is the machine of group 1 in a store of its own.
type replica struct {
	*mvcc.Machine
	t       testing.TB
	dir     string
	options mvcc.Options
	store   *mvcc.Store
	index   flotilla.Index
}

func start(t testing.TB, o mvcc.Options) *replica {
	o.NoSync = true
	return (&replica{t: t, dir: t.TempDir(), options: o}).open()
}

func (r *replica) open() *replica {
	var err error
	r.store, err = mvcc.Open(r.dir, r.options)
	must(r.t, err)
	r.t.Cleanup(r.store.Abandon)
	return r.make(1)
}

func (r *replica) make(g flotilla.GroupID) *replica {
	m, err := r.store.Machine(g)
	must(r.t, err)
	r.Machine = m.(*mvcc.Machine)
	r.index = r.Applied()
	return r
}

func (r *replica) crash() {
	r.store.Abandon()
	r.open()
}

func (r *replica) path() string { return filepath.Join(r.dir, "1.tree") }

func (r *replica) fileSize() int64 {
	info, err := os.Stat(r.path())
	must(r.t, err)
	return info.Size()
}

func (r *replica) tick(n int) {
	for range n {
		r.store.Tick()
	}
}

func (r *replica) try(commands ...[]byte) ([][]byte, error) {
	batch := make([]flotilla.Command, len(commands))
	for i, c := range commands {
		batch[i] = flotilla.Command{Index: r.index + 1 + flotilla.Index(i), Term: 1, Data: c}
	}
	results, err := r.Apply(batch)
	if err == nil {
		r.index += flotilla.Index(len(batch))
	}
	return results, err
}

func (r *replica) apply(commands ...[]byte) [][]byte {
	results, err := r.try(commands...)
	must(r.t, err)
	return results
}

// expect applies a command that must end with want.
func (r *replica) expect(want error, command []byte) {
	r.t.Helper()
	if _, err := mvccwire.ReadAnswer(r.apply(command)[0]); err != want {
		r.t.Fatalf("command %.40q: %v, want %v", command, err, want)
	}
}

func (r *replica) query(q []byte) []byte {
	answer, err := r.Query(q)
	must(r.t, err)
	return answer
}

func (r *replica) state() []byte {
	var b bytes.Buffer
	must(r.t, r.WriteState(&b))
	return b.Bytes()
}

// compared returns what a check of the replicas hashes.
func (r *replica) compared() []byte {
	frozen, _, err := r.FreezeToCompare()
	must(r.t, err)
	defer frozen.Close()
	var b bytes.Buffer
	_, err = frozen.WriteTo(&b)
	must(r.t, err)
	return b.Bytes()
}

func request(op mvccwire.Op, m proto.Message) []byte {
	b, err := proto.Marshal(m)
	if err != nil {
		panic(err)
	}
	return mvccwire.Request(op, b)
}

func response[M proto.Message](t testing.TB, answer []byte, m M) M {
	t.Helper()
	a, err := mvccwire.ReadAnswer(answer)
	must(t, err)
	must(t, proto.Unmarshal(a.Message, m))
	return m
}

func put(key any, size int) []byte {
	return request(mvccwire.OpPut, &pb.PutRequest{Key: fmt.Append(nil, key), Value: bytes.Repeat([]byte{'v'}, size)})
}

func compact(revision int64) []byte {
	return request(mvccwire.OpCompact, &pb.CompactionRequest{Revision: revision})
}

func grant(id int64) []byte {
	return request(mvccwire.OpLeaseGrant, &pb.LeaseGrantRequest{ID: id, TTL: 5})
}

func everything(revision int64) *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Revision: revision}
}

func ops(requests ...proto.Message) (list []*pb.RequestOp) {
	for _, r := range requests {
		op := new(pb.RequestOp)
		switch r := r.(type) {
		case *pb.RangeRequest:
			op.Request = &pb.RequestOp_RequestRange{RequestRange: r}
		case *pb.PutRequest:
			op.Request = &pb.RequestOp_RequestPut{RequestPut: r}
		case *pb.DeleteRangeRequest:
			op.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}
		case *pb.TxnRequest:
			op.Request = &pb.RequestOp_RequestTxn{RequestTxn: r}
		}
		list = append(list, op)
	}
	return list
}

func txn(requests ...proto.Message) []byte {
	return request(mvccwire.OpTxn, &pb.TxnRequest{Success: ops(requests...)})
}

// requestGen generates random requests for a keyspace near a revision.
type requestGen struct {
	*rand.Rand
	revision int64
}

func (d requestGen) one(in int) bool { return d.IntN(in) == 0 }
func (d requestGen) lease() int64    { return d.Int64N(4) - 1 }
func (d requestGen) recent() int64   { return d.revision + 1 - d.Int64N(12) }

func (d requestGen) key() []byte {
	return []byte(string(rune('a'+d.IntN(8))) + []string{"", "\x00", strings.Repeat("x", 200)}[d.IntN(3)])
}

func (d requestGen) end() []byte { return [][]byte{nil, nil, nil, d.key(), {0}}[d.IntN(5)] }

func (d requestGen) put() *pb.PutRequest {
	p := &pb.PutRequest{Key: d.key(), PrevKv: d.one(2), IgnoreValue: d.one(9), IgnoreLease: d.one(9)}
	if !p.IgnoreValue {
		p.Value = bytes.Repeat([]byte{byte(d.IntN(3))}, d.IntN(400))
	}
	if d.one(3) {
		p.Lease = d.lease()
	}
	return p
}

func (d requestGen) delete() *pb.DeleteRangeRequest {
	return &pb.DeleteRangeRequest{Key: d.key(), RangeEnd: d.end(), PrevKv: d.one(2)}
}

func (d requestGen) read() *pb.RangeRequest {
	return &pb.RangeRequest{
		Key: d.key(), RangeEnd: d.end(), Limit: d.Int64N(4), Revision: d.Int64N(2) * d.recent(), KeysOnly: d.one(4),
		SortOrder: pb.RangeRequest_SortOrder(d.IntN(3)), SortTarget: pb.RangeRequest_SortTarget(d.IntN(5)),
	}
}

func (d requestGen) txn() *pb.TxnRequest {
	t := &pb.TxnRequest{
		Compare: []*pb.Compare{{
			Key:      d.key(),
			RangeEnd: d.end(),
			Target:   pb.Compare_CompareTarget(d.IntN(5)),
			Result:   pb.Compare_CompareResult(d.IntN(4)),
		}},
		Success: ops(d.put(), d.delete(), d.read(), d.put()), Failure: ops(d.put(), d.put()),
	}
	if d.one(4) {
		t.Failure = ops(d.put(), d.txn())
	}
	return t
}

func (d requestGen) command() []byte {
	switch d.IntN(16) {
	case 0:
		return compact(d.recent())
	case 1:
		return grant(d.lease())
	case 2:
		return request(mvccwire.OpLeaseRevoke+mvccwire.Op(d.IntN(2)), &pb.LeaseRevokeRequest{ID: d.lease()})
	case 3:
		return request(mvccwire.OpDeleteRange, d.delete())
	case 4:
		return mvccwire.SetQuota(d.Int64N(20) * 3000)
	case 5, 6, 7, 8:
		return request(mvccwire.OpTxn, d.txn())
	}
	return request(mvccwire.OpPut, d.put())
}

func (d requestGen) query() []byte {
	switch d.IntN(6) {
	case 0:
		return request(mvccwire.OpHashKV, &pb.HashKVRequest{Revision: d.recent()})
	case 1:
		return request(mvccwire.OpLeaseInfo, &pb.LeaseTimeToLiveRequest{ID: d.lease(), Keys: true})
	case 2:
		return mvccwire.Request(
			[]mvccwire.Op{mvccwire.OpHash, mvccwire.OpLeases, mvccwire.OpAlarm, mvccwire.OpSummary}[d.IntN(4)],
			nil,
		)
	}
	return request(mvccwire.OpRange, d.read())
}
