package mvcc_test

import (
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
)

func keepValue(key string) *pb.PutRequest { return &pb.PutRequest{Key: []byte(key), IgnoreValue: true} }

func TestExactCommandsCountTheirRecords(t *testing.T) {
	for _, command := range [][]byte{request(mvccwire.OpPut, keepValue("a")), txn(keepValue("a"), keepValue("b"))} {
		filled := func(quota int64) *replica {
			r := start(t, mvcc.Options{})
			r.apply(put("a", 1000), put("b", 1000), mvccwire.SetQuota(quota))
			return r
		}
		free := filled(0)
		before := free.Summary()
		free.expect(nil, command)
		needed := free.Summary().Size

		filled(needed).expect(nil, mvccwire.Exact(command))
		r := filled(needed - 1)
		r.expect(mvccwire.ErrNoSpace, mvccwire.Exact(command))
		if s := r.Summary(); s.Size != before.Size || s.Revision != before.Revision || !s.NoSpace {
			t.Errorf("after the refusal: %+v, before it: %+v", s, before)
		}
		// Version 0.2 applies this command, so every version must.
		filled(needed-1).expect(nil, command)
	}
}
