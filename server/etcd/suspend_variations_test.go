//go:build integration

package etcd_test

import (
	"context"
	"crypto/tls"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"

	"flotilla"
	"flotilla/internal/host/steward"
	"flotilla/internal/testutil/admintest"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

func TestARemovedNodeLosesItsConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3, TLS: true})
		dialAsNode := func(id flotilla.NodeID) (pb.Lease_LeaseKeepAliveClient, error) {
			conf := c.AnonymousTLS()
			issued := mustValue(mustValue(c.CA.IssueNode("test", id, nil, pki.NodeValidity)).Credentials())
			conf.Certificates = []tls.Certificate{issued.Certificate}
			return idleStream(ctx, c.Dial(1, "default", etcdtest.WithTLS(conf)))
		}
		member, removed := mustValue(dialAsNode(2)), mustValue(dialAsNode(3))

		eventuallyEquals(t, nil, func() error { return c.Node(1).Host.Admin().RemoveNode(ctx, 3, flotilla.Force) })
		synctest.Wait()
		if sendKeepAlive(removed) == nil {
			t.Error("the stream of the removed node goes on")
		}
		wantCode(t, errOf(dialAsNode(3)), codes.Unauthenticated, "node 3, which was removed")
		wantError(t, sendKeepAlive(member), nil)
		c.Kill(3)
	})
}

// The first attempt has been interrupted after the deletion.
func TestRepeatedDeletionRevokes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		admin := admintest.Of(c.Node(1).Host)
		c.Create("a")
		old := c.ClientTLS(pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: "a"})
		wantError(t, admin.DeleteKeyspace(ctx, "a"), nil)

		wantError(t, admin.DeleteKeyspaceAndRevoke(ctx, "a", steward.Gently), nil)
		if err := admin.DeleteKeyspaceAndRevoke(ctx, "a", steward.Gently); !errors.Is(err, steward.ErrNoKeyspace) {
			t.Errorf("with nothing left to do, it returns %v", err)
		}
		c.Create("a")
		wantCode(t, tryPut(ctx, c.Dial(1, "a", etcdtest.WithTLS(old)), "k", "v"), codes.Unauthenticated, "were revoked")
	})
}

func TestANodeThatIsCutOffStopsServing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{
			Nodes:  2,
			Server: func(c *etcd.Config) { c.CutOffAfter = 4 * time.Second },
		})
		conn := c.Dial(1, "default")
		var stream pb.Lease_LeaseKeepAliveClient
		// with split votes, founding the cluster may have taken longer than the limit
		eventuallyEquals(t, nil, func() (err error) {
			stream, err = idleStream(ctx, conn)
			return err
		})
		read := func() error {
			return errOf(pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("k"), Serializable: true}))
		}
		c.Kill(2)
		wantCode(t, errOf(stream.Recv()), codes.Unavailable, "no contact with the cluster")
		wantCode(t, read(), codes.Unavailable, "no contact with the cluster")
		c.Restart(2)
		eventuallyEquals(t, nil, read)
	})
}

func TestAStandbysStreamOutlastsSuspensionsButNotTheCutOff(t *testing.T) {
	for name, suspensions := range map[string][]bool{
		"suspended":       {true},
		"resumed":         {true, false},
		"suspended again": {true, false, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const limit = 4 * time.Second
				ctx, cancel := context.WithTimeout(t.Context(), 15*limit)
				defer cancel()
				c := etcdtest.Simulate(t, etcdtest.Options{
					Nodes:  2,
					TLS:    true,
					Server: func(c *etcd.Config) { c.CutOffAfter = limit },
				})
				c.Create("a")
				standby := c.Dial(1, "a", etcdtest.WithTLS(c.ClientTLS(pki.StandbyRights())))
				// With split votes, founding the cluster may have taken longer than the limit.
				eventuallyEquals(t, nil, func() error {
					return errOf(pb.NewKVClient(standby).Range(ctx, &pb.RangeRequest{Key: []byte("k")}))
				})
				stream := mustValue(pb.NewWatchClient(standby).Watch(ctx))
				addWatch := func() error {
					create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}
					_ = stream.Send(&pb.WatchRequest{RequestUnion: create}) // Recv has the error
					return errOf(stream.Recv())
				}
				wantError(t, addWatch(), nil)
				for _, suspended := range suspensions {
					wantError(t, admintest.Of(c.Node(1).Host).Lifecycle.SetSuspended(ctx, "a", suspended), nil)
					synctest.Wait()
					wantError(t, addWatch(), nil)
				}

				c.Kill(2)
				synctest.Sleep(limit)
				wantCode(t, addWatch(), codes.Unavailable, "no contact with the cluster")
			})
		})
	}
}
