package mvcc_test

import (
	"crypto/sha256"
	"fmt"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
)

// Replicas of two versions are compared if their formats have the same name. If this test fails, a
// healthy replica would be discarded during an upgrade: change compareFormat, and only then
// the hash.
func TestComparedStateKeepsItsFormat(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.apply(put("a", 3), put("b", 0), put("a", 200), grant(7), mvccwire.SetQuota(1<<20))
	r.apply(
		txn(&pb.DeleteRangeRequest{Key: []byte("b")}, &pb.PutRequest{Key: []byte("c"), Lease: 7}),
		compact(5),
		put("a", 1),
	)
	r.apply(addUser("u"), addRole("r"), grantRole("u", "r"), allow("r", 0, "a", "b"), mvccwire.RaiseCorrupt())
	r.expect(mvccwire.ErrCorrupt, put("d", 1))
	frozen, format, err := r.FreezeToCompare()
	must(t, err)
	must(t, frozen.Close())
	const want = "keyspace 1: c8aef253cfd5ea9731e42b592872bb62a3f259d232811144c1009bc2740903f6"
	if got := fmt.Sprintf("%s: %x", format, sha256.Sum256(r.compared())); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
