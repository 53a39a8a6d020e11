//go:build integration

package etcd_test

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"flotilla/internal/format/mvccwire"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// This runs on real sockets, because its clients need two source addresses.
func TestLoginsThatNeverArriveKeepNoOtherMachineOut(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	c := etcdtest.Start(t, etcdtest.Options{Complete: true, Memory: 128 << 20})
	enableAuth(t, c, "default")
	port := anotherPort(t, c, c.Node(1), etcd.Config{UnsafePlain: true})
	otherMachine := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}
	conn := mustValue(grpc.NewClient(
		"passthrough:///"+port.Addr,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			return otherMachine.DialContext(ctx, "tcp", addr)
		}),
	))
	defer conn.Close()

	check := func(conn *grpc.ClientConn) error {
		return errOf(healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{}))
	}
	wantError(t, check(conn), nil)

	var flood [10]*grpc.ClientConn
	for i := range flood {
		flood[i] = port.Dial(t, "")
		wantError(t, check(flood[i]), nil)
	}

	// until the flood's machine is refused on a connection that has no call
	eventuallyEquals(t, nil, func() error {
		for _, conn := range flood[1:] {
			for range 64 {
				_, _ = conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, pb.Auth_Authenticate_FullMethodName)
			}
		}
		if !errors.Is(check(flood[0]), errBusy) {
			return errors.New("the limit is not reached yet")
		}
		return nil
	})
	token, err := logIn(ctx, conn, "root", passwordOf("root"))
	wantError(t, err, nil)
	wantError(t, tryPut(withToken(ctx, token), conn, "k", "v"), nil)
}

// dialAsTenant connects to node 1 with a certificate of the cluster for one keyspace.
func dialAsTenant(c *etcdtest.Cluster, name string) *grpc.ClientConn {
	rights := pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: name}
	return c.Dial(1, name, etcdtest.WithTLS(c.ClientTLS(rights)))
}

func checkServing(ctx context.Context, conn *grpc.ClientConn) error {
	return errOf(healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{}))
}

func TestLoginsThatNeverArriveKeepNoOtherTenantOut(t *testing.T) {
	for _, name := range []string{"a", "missing"} {
		synctest.Test(t, func(t *testing.T) {
			ctx := t.Context()
			c := etcdtest.Simulate(t, etcdtest.Options{TLS: true, Memory: 32 << 20})
			c.Create("a")
			c.Create("b")
			stalled := dialAsTenant(c, name)
			for range 200 {
				mustValue(stalled.NewStream(
					ctx,
					&grpc.StreamDesc{ClientStreams: true},
					pb.Auth_Authenticate_FullMethodName,
				))
				synctest.Wait()
			}
			time.Sleep(time.Second)
			wantCode(t, checkServing(ctx, stalled), codes.Unavailable, "--memory")

			other, operator := dialAsTenant(c, "b"), c.Dial(1, "b")
			for _, conn := range []*grpc.ClientConn{other, operator} {
				wantError(t, checkServing(ctx, conn), nil)
				wantError(t, errOf(logIn(ctx, conn, "app@b", "unused")), nil)
			}
		})
	}
}

func TestPastTenantsLeaveNoPlaceholders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		for i := range 3 {
			name := fmt.Sprint("tenant-", i)
			c.Create(name)
			conn := dialAsTenant(c, name)
			wantError(t, checkServing(ctx, conn), nil)
			wantError(t, c.Node(1).Host.Admin().DeleteKeyspace(ctx, name), nil)
			wantError(t, checkServing(ctx, conn), nil)
		}
		synctest.Wait()
		// The certificates of all missing keyspaces share the one that is left.
		wantError(t, equal(c.Node(1).Server.Placeholders(), 1), nil)
	})
}

// Without a majority, a lookup of a name that is not in the catalog waits until it times out.
func TestLookupsOfMissingKeyspacesLeaveCapacityForLogins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 4
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{Nodes: 3})
		port := anotherPort(t, c, c.Node(1), etcd.Config{
			UnsafePlain: true,
			Limits:      etcd.Limits{KeyspaceRequests: limit},
		})
		c.Kill(2)
		c.Kill(3)
		guesser := port.Dial(t, "missing.example.com")
		outcomes := make(chan error, limit+1)
		for range limit + 1 {
			go func() { outcomes <- tryPut(ctx, guesser, "k", "v") }()
		}

		if err := <-outcomes; status.Code(err) != codes.ResourceExhausted {
			t.Fatalf("a lookup beyond the limit ended with %v", err)
		}
		// A health check counts where a login does, and needs no leader.
		wantError(t, errOf(healthpb.NewHealthClient(port.Dial(t, "")).Check(ctx, &healthpb.HealthCheckRequest{})), nil)
	})
}

func TestMemberListHidesKeyspacesFromAnonymousCallers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		c.Create("real")
		port := anotherPort(t, c, c.Node(1), etcd.Config{UnsafePlain: true})
		madeUp := withToken(
			t.Context(),
			"flotilla1."+base64.RawURLEncoding.EncodeToString(mvccwire.AppendBytes(nil, 1, []byte("any")))+".",
		)
		urlUnder := func(name string) string {
			listed := mustValue(
				pb.NewClusterClient(port.Dial(t, name+".localhost")).MemberList(madeUp, &pb.MemberListRequest{}),
			)
			members := listed.Members
			return strings.ReplaceAll(members[0].ClientURLs[0], name, "NAME")
		}
		if there, missing := urlUnder("real"), urlUnder("missing"); there != missing {
			t.Errorf("the URL is %s if the keyspace exists, and %s if not", there, missing)
		}
	})
}
