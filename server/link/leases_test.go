package link_test

import (
	"io"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/server/link"
)

// putWithLease writes a key with a new lease at the source, and waits until the copy has the key.
func (w *testCluster) putWithLease(ttl int64) (id int64) {
	w.t.Helper()
	lease, err := w.source.LeaseGrant(w.t.Context(), &pb.LeaseGrantRequest{TTL: ttl})
	w.ok(lease, err)
	put, err := w.source.Put(w.t.Context(), &pb.PutRequest{Key: []byte("k"), Lease: lease.ID})
	w.ok(put, err)
	w.within(3*time.Second, "the key", func() bool { return w.report().Revision == put.Header.Revision })
	return lease.ID
}

// wantTTLInCopy copies the follower, and checks the TTL of a lease in the result.
func (w *testCluster) wantTTLInCopy(lease, ttl int64) {
	w.t.Helper()
	w.ok(w.Client().CopyKeyspace(w.t.Context(), "copy", "own", 0))
	got, err := w.client(1, "own").LeaseTimeToLive(w.t.Context(), &pb.LeaseTimeToLiveRequest{ID: lease})
	if err != nil || got.GrantedTTL != ttl {
		w.t.Fatalf("the lease has a TTL of %d s, want %d s: %v", got.GetGrantedTTL(), ttl, err)
	}
}

// withPlaceholder runs a test in which a lease of an hour has reached the copy without its TTL.
func withPlaceholder(t *testing.T, test func(w *testCluster, lease int64)) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		w.follow(link.Options{})
		time.Sleep(time.Second) // the first poll of the leases is over
		w.setProxies(deafen)
		lease := w.putWithLease(3600)
		w.setProxies(refuse)
		test(w, lease)
	})
}

func TestCopyOfAFollowerWaitsForTheTrueTTL(t *testing.T) {
	withPlaceholder(t, func(w *testCluster, lease int64) {
		_, err := w.Client().CopyKeyspace(w.t.Context(), "copy", "own", 0)
		w.wantErrorWith("has not reported the TTL", err)
		if _, exists := w.running().Host.View().NameOwner("own"); exists || flotilla.CodeOf(err) != flotilla.CodeConflict {
			w.t.Fatalf("the refusal has the code %v; it has left a keyspace: %v", flotilla.CodeOf(err), exists)
		}

		time.AfterFunc(3*time.Second, func() { w.setProxies(pass) })
		w.wantTTLInCopy(lease, 3600)
	})
}

func TestExportOfAFollowerWaitsForTheTrueTTL(t *testing.T) {
	withPlaceholder(t, func(w *testCluster, _ int64) {
		_, err := w.running().Host.Admin().ExportKeyspace(w.t.Context(), "copy", io.Discard)
		w.wantErrorWith("has not reported the TTL", err)
		time.AfterFunc(3*time.Second, func() { w.setProxies(pass) })
		w.ok(w.running().Host.Admin().ExportKeyspace(w.t.Context(), "copy", io.Discard))
	})
}

func TestATrueTTLThatEqualsThePlaceholderHoldsUpNoCopy(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		w.follow(link.Options{})
		time.Sleep(time.Second)
		lease := w.putWithLease(linkwire.PlaceholderTTL)
		began := time.Now()
		w.ok(w.running().Host.Admin().ExportKeyspace(t.Context(), "copy", io.Discard))
		if took := time.Since(began); took > time.Second {
			t.Errorf("the export took %v", took)
		}
		time.Sleep(7 * time.Second) // past a poll
		w.setProxies(refuse)
		w.wantTTLInCopy(lease, linkwire.PlaceholderTTL)
	})
}
