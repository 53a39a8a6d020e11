package etcd

import (
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/format/mvccwire"
)

func TestKindOfWrite(t *testing.T) {
	const lease = 0x694d7f0a1b2c3d4e
	lock, other := []byte("name/694d7f0a1b2c3d4e"), []byte("name/1234")
	txn := func(ops ...*pb.RequestOp) *pb.TxnRequest { return &pb.TxnRequest{Failure: ops} }
	nested := &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: txn(putOp(other, nil, 1))}}
	// announce is Campaign of package concurrency if created is 0, and otherwise Proclaim.
	announce := func(created int64) *pb.TxnRequest {
		revision := &pb.Compare_CreateRevision{CreateRevision: created}
		return &pb.TxnRequest{
			Compare: []*pb.Compare{{Key: lock, Target: pb.Compare_CREATE, TargetUnion: revision}},
			Success: []*pb.RequestOp{putOp(lock, []byte("me"), lease)},
		}
	}
	for name, c := range map[string]struct {
		op      mvccwire.Op
		request proto.Message
		want    writeKind
	}{
		"lock":             {mvccwire.OpTxn, txn(putOp(lock, nil, lease), rangeOp(oldestLockKey(other))), lockWrite},
		"unlock":           {mvccwire.OpDeleteRange, &pb.DeleteRangeRequest{Key: lock}, lockWrite},
		"campaign":         {mvccwire.OpTxn, announce(0), lockWrite},
		"proclaim":         {mvccwire.OpTxn, announce(5), leasedWrite},
		"resign":           {mvccwire.OpTxn, txn(deleteOp(lock)), lockWrite},
		"lock with data":   {mvccwire.OpTxn, txn(putOp(lock, make([]byte, maxLockBytes), lease)), leasedWrite},
		"lock and more":    {mvccwire.OpTxn, txn(putOp(lock, nil, lease), deleteOp(other)), leasedWrite},
		"another lease":    {mvccwire.OpTxn, txn(putOp(lock, nil, 1)), leasedWrite},
		"nested lease":     {mvccwire.OpTxn, txn(nested), leasedWrite},
		"put with a lease": {mvccwire.OpPut, &pb.PutRequest{Key: lock, Lease: lease}, leasedWrite},
		"no lease":         {mvccwire.OpTxn, txn(putOp(other, nil, 0)), plainWrite},
		"numbered key":     {mvccwire.OpDeleteRange, &pb.DeleteRangeRequest{Key: other}, plainWrite},
		"range":            {mvccwire.OpDeleteRange, &pb.DeleteRangeRequest{Key: lock, RangeEnd: []byte{0}}, plainWrite},
		"large":            {mvccwire.OpTxn, txn(putOp(lock, make([]byte, 16<<10), lease)), largeWrite},
	} {
		message, err := proto.Marshal(c.request)
		if got := kindOfWrite(c.op, message, int64(len(message))); err != nil || got != c.want {
			t.Errorf("%s: kind %d, want %d: %v", name, got, c.want, err)
		}
	}
}
