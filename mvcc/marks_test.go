package mvcc_test

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
)

func TestTheLeadersTimeChangesNoCommand(t *testing.T) {
	plain := start(t, mvcc.Options{})
	timed := start(t, mvcc.Options{})
	d := requestGen{rand.New(rand.NewPCG(1, 2)), 10}
	for i := range 400 {
		command := d.command()
		if i%2 == 1 {
			command = d.authCommand()
		}
		if i%3 == 0 {
			command = as(root, command)
		}
		stamped := mvccwire.AppendTime(slices.Clone(command), int64(i))
		if !bytes.Equal(plain.apply(command)[0], timed.apply(stamped)[0]) ||
			(mvcc.Vet(command) == nil) != (mvcc.Vet(stamped) == nil) {
			t.Fatalf("%q has another outcome with a time", command)
		}
	}
	if !bytes.Equal(plain.state(), timed.state()) {
		t.Error("the states differ")
	}
}

func TestMayRenewAnswersAsARenewalAndChangesNothing(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.apply(grant(1))
	for _, lease := range []int64{1, 2} {
		before := r.state()
		got := r.query(request(mvccwire.OpMayRenew, &pb.LeaseKeepAliveRequest{ID: lease}))
		if !bytes.Equal(before, r.state()) {
			t.Errorf("lease %d: the state has changed", lease)
		}
		want := r.apply(request(mvccwire.OpLeaseRenew, &pb.LeaseKeepAliveRequest{ID: lease}))[0]
		if !bytes.Equal(got, want) {
			t.Errorf("lease %d: got %x, want %x", lease, got, want)
		}
	}

	r.apply(mvccwire.Retire(true))
	_, err := mvccwire.ReadAnswer(r.query(request(mvccwire.OpMayRenew, &pb.LeaseKeepAliveRequest{ID: 1})))
	if err != mvccwire.ErrRetired {
		t.Errorf("a retired keyspace answers %v", err)
	}
}
