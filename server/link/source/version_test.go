package source_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"flotilla/server/link/source"
)

// etcdVersions is the state of an upgrade or downgrade, as one member sees it.
type etcdVersions struct {
	member, cluster     int
	downgrading, authOn bool
}

// fakeEtcd starts a member that answers about versions and users as etcd does. It returns the
// commit index too.
func fakeEtcd(t *testing.T, v etcdVersions) (*fake, *source.Client, *atomic.Uint64) {
	fakes, c := fakeSource(t, 1, source.Config{
		Credentials: writeFiles(t, t.TempDir(), "user", "root", "password", secret),
	})
	f, index := fakes[0], new(atomic.Uint64)
	logged := func(response any) handler {
		return func(s grpc.ServerStream) error {
			index.Add(1)
			return s.SendMsg(response)
		}
	}
	f.on("Authenticate", answer(&pb.AuthenticateResponse{Token: "token"}))
	f.on("AuthStatus", logged(&pb.AuthStatusResponse{Enabled: v.authOn, AuthRevision: 5}))
	f.on("UserList", logged(&pb.AuthUserListResponse{Users: []string{"root"}}))
	f.on("UserGet", logged(&pb.AuthUserGetResponse{}))
	f.on("RoleList", logged(&pb.AuthRoleListResponse{}))
	f.on("Status", func(s grpc.ServerStream) error {
		return s.SendMsg(&pb.StatusResponse{Version: fmt.Sprintf("3.%d.1", v.member), RaftIndex: index.Load()})
	})
	f.on("Range", func(s grpc.ServerStream) error {
		if v.authOn && len(metadata.ValueFromIncomingContext(s.Context(), rpctypes.TokenFieldNameGRPC)) == 0 {
			return rpctypes.ErrGRPCUserEmpty
		}
		return answerAs(fakeClusterID)(s)
	})
	f.on("Downgrade", func(s grpc.ServerStream) error {
		var r pb.DowngradeRequest
		switch err := s.RecvMsg(&r); {
		case err != nil || r.Action != pb.DowngradeRequest_VALIDATE || v.member == 4:
			t.Errorf("etcd 3.%d was sent %v, %v", v.member, &r, err)
		case r.Version != fmt.Sprint("3.", v.cluster-1):
			return rpctypes.ErrGRPCInvalidDowngradeTargetVersion
		case v.downgrading:
			return rpctypes.ErrGRPCDowngradeInProcess
		}
		return answerAs(fakeClusterID)(s)
	})
	return f, c, index
}

func TestAuthStatusIsSentOnlyWhereNoMemberCanDieOfIt(t *testing.T) {
	for v, want := range map[etcdVersions]struct {
		oldest int
		sent   bool
	}{
		{member: 4, cluster: 4}:               {4, false},
		{member: 5, cluster: 4}:               {4, false},
		{member: 5, cluster: 4, authOn: true}: {4, false},
		{member: 6, cluster: 4, authOn: true}: {4, false},
		// a member may be rolled back at any time
		{member: 5, cluster: 5}:                                  {5, false},
		{member: 5, cluster: 5, authOn: true}:                    {5, true},
		{member: 5, cluster: 5, authOn: true, downgrading: true}: {4, false},
		{member: 6, cluster: 5, authOn: true}:                    {5, true},
		{member: 6, cluster: 6}:                                  {6, true},
		{member: 7, cluster: 7, downgrading: true}:               {6, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			f, c, _ := fakeEtcd(t, v)
			if oldest, err := c.ClusterMinor(t.Context()); oldest != want.oldest {
				t.Errorf("%+v: the oldest member is 3.%d, %v", v, oldest, err)
			}
			auth, err := c.Auth(t.Context())
			sent := f.count("AuthStatus") > 0
			if err != nil || sent != want.sent || auth.Known != sent || auth.Enabled != v.authOn {
				t.Errorf("%+v: got %+v, %v; AuthStatus was sent: %v", v, auth, err, sent)
			}
		})
	}
}

// A connection to a member that the link does not follow may be idle for weeks.
func TestAuthStatusIsNotSentBecauseAuthWasOnLongAgo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c, index := fakeEtcd(t, etcdVersions{member: 5, cluster: 5, authOn: true})
		check(t, errOf(c.Auth(t.Context())))
		f.on("Range", answerAs(fakeClusterID)) // Auth is off, as before a rollback to 3.4
		index.Add(1)
		time.Sleep(20 * time.Second)
		if auth, err := c.Auth(t.Context()); err != nil || auth.Enabled || f.count("AuthStatus") != 1 {
			t.Errorf("got %+v, %v after %d calls of AuthStatus", auth, err, f.count("AuthStatus"))
		}
	})
}

func TestPollingTheUsersOfAnIdleEtcdWritesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c, index := fakeEtcd(t, etcdVersions{member: 6, cluster: 6})
		poll := func(when string, want uint64) {
			t.Helper()
			before := index.Load()
			check(t, errOf(c.Auth(t.Context())))
			check(t, errOf(c.Access(t.Context())))
			if entries := index.Load() - before; entries != want {
				t.Errorf("%s: %d entries in the log, want %d", when, entries, want)
			}
		}
		poll("at first", 4)
		poll("while idle", 0)
		index.Add(1)
		poll("after a write", 4)
		poll("while idle again", 0)

		index.Add(1)
		f.on("AuthStatus", func(s grpc.ServerStream) error {
			index.Add(2)
			return s.SendMsg(&pb.AuthStatusResponse{})
		})
		check(t, errOf(c.Auth(t.Context())))
		f.on("AuthStatus", answer(&pb.AuthStatusResponse{AuthRevision: 6}))
		if auth, err := c.Auth(t.Context()); auth.Revision != 6 {
			t.Errorf("after a change right behind the last read: %+v, %v", auth, err)
		}
	})
}

func TestAWatchIsOpenedOnceForEachCompaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fakes, c := fakeSource(t, 1, source.Config{})
		for i, compacted := range []int64{10, 11} {
			fakes[0].on("Watch", answer(&pb.WatchResponse{Created: true}, &pb.WatchResponse{
				Canceled:        true,
				CompactRevision: compacted,
			}))
			fakes[0].on("Range", func(s grpc.ServerStream) error {
				var r pb.RangeRequest
				if err := s.RecvMsg(&r); err != nil || r.Revision < compacted {
					return rpctypes.ErrGRPCCompacted
				}
				return answerAs(fakeClusterID)(s)
			})
			for range 2 {
				got, err := c.CompactRevision(t.Context())
				if got != compacted || fakes[0].count("Watch") != i+1 {
					t.Errorf("got %d, %v after %d watches; want %d", got, err, fakes[0].count("Watch"), compacted)
				}
			}
		}
	})
}
