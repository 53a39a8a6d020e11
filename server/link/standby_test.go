//go:build integration

package link_test

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"

	"flotilla/internal/format/linkwire"
	"flotilla/server/link"
	"flotilla/server/link/source"
)

func TestKeyspaceThatForwardsIsNoSourceUntilItsSwitch(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		w.put("k", "")
		w.follow(link.Options{Forward: true})
		client, err := source.New(source.Config{
			Endpoints: []string{"http://copy.localhost:2379"},
			Dial:      func(ctx context.Context, _ string) (net.Conn, error) { return w.DialTCP(ctx, w.Node(1).Addr) },
		})
		w.ok(client, err)
		defer client.Close()
		_, err = client.Identify(t.Context())
		w.wantErrorWith("a follower itself", err)
		w.wantSwitch(despiteWriters)
		w.ok(client.Identify(t.Context()))
	})
}

func TestForwardedLeaseKeepsItsTTLWhenTheSourceIsLost(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		w.follow(link.Options{Forward: true})
		time.Sleep(time.Second) // the first poll of the leases is over
		w.ok(w.copy.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: 1, TTL: 3600}))
		w.ok(w.copy.Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Lease: 1}))
		w.setProxies(refuse)
		w.wantSwitch(link.SwitchOptions{SourceLost: true})
		r, err := w.copy.LeaseTimeToLive(t.Context(), &pb.LeaseTimeToLiveRequest{ID: 1})
		if r.GetGrantedTTL() != 3600 {
			t.Errorf("got %v, %v; want a TTL of 3600", r, err)
		}
	})
}

func TestKeyArrivesWithTheTTLOfItsLease(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		w.follow(link.Options{})
		time.Sleep(time.Second) // the first poll of the leases is over
		w.ok(w.source.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: 1, TTL: 3600}))
		put, err := w.source.Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Lease: 1})
		w.ok(put, err)
		w.within(time.Second, "the key", func() bool { return w.report().Revision == put.Header.Revision })
		w.setProxies(refuse)
		w.wantSwitch(link.SwitchOptions{SourceLost: true})
		r, err := w.copy.LeaseTimeToLive(t.Context(), &pb.LeaseTimeToLiveRequest{ID: 1})
		if r.GetGrantedTTL() != 3600 {
			t.Errorf("got %v, %v; want a TTL of 3600", r, err)
		}
	})
}

func TestStandbyAsksForANewLoginAfterAChangeOfPassword(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		ctx, dir := t.Context(), t.TempDir()
		w.ok(w.source.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "root", Password: "root"}))
		w.ok(w.source.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}))
		w.ok(w.source.AuthEnable(ctx, &pb.AuthEnableRequest{}))
		for _, file := range []string{"user", "password"} {
			w.ok(nil, os.WriteFile(filepath.Join(dir, file), []byte("root"), 0o600))
		}

		w.follow(link.Options{Credentials: dir})
		logIn := func(c etcdClient) context.Context {
			r, err := c.Authenticate(ctx, &pb.AuthenticateRequest{Name: "root", Password: "root"})
			w.ok(r, err)
			return metadata.AppendToOutgoingContext(ctx, "token", r.Token)
		}
		old := logIn(w.copy)
		_, err := w.copy.Range(old, &pb.RangeRequest{Key: []byte("k")})
		w.wantErrorWith("follows a source", err)
		w.ok(w.source.UserChangePassword(logIn(w.source), &pb.AuthUserChangePasswordRequest{
			Name:     "root",
			Password: "root",
		}))
		w.within(20*time.Second, "the end of the login", func() bool {
			_, err = w.copy.Range(old, &pb.RangeRequest{Key: []byte("k"), Serializable: true})
			return err != nil
		})
		w.wantErrorWith("invalid auth token", err)
	})
}

// Two keys reach the copy while the source tells no TTL. After the failover, only the client of one
// takes a new lease.
func TestKeyWithANewLeaseOutlivesAGuessedTTL(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		ctx := t.Context()
		w.follow(link.Options{})
		time.Sleep(time.Second) // the first poll of the leases is over
		putWithNewLease := func(at etcdClient, key string) (revision int64) {
			lease, err := at.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 3600})
			w.ok(lease, err)
			put, err := at.Put(ctx, &pb.PutRequest{Key: []byte(key), Lease: lease.ID})
			w.ok(put, err)
			return put.Header.Revision
		}
		w.setProxies(deafen)
		putWithNewLease(w.source, "moved")
		last := putWithNewLease(w.source, "left")
		w.within(3*time.Second, "the keys", func() bool { return w.report().Revision == last })
		w.setProxies(refuse)
		w.wantSwitch(link.SwitchOptions{SourceLost: true})

		putWithNewLease(w.copy, "moved")
		time.Sleep((linkwire.PlaceholderTTL + 5) * time.Second) // past the guessed TTL
		// The end of the other key is the known gap.
		for key, want := range map[string]int64{"moved": 1, "left": 0} {
			r, err := w.copy.Range(ctx, &pb.RangeRequest{Key: []byte(key)})
			if err != nil || r.Count != want {
				t.Errorf("the key %s is there %d times, want %d: %v", key, r.GetCount(), want, err)
			}
		}
	})
}
