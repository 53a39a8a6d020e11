package moving

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/link/source"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

const rootPassword = "password of root"

// A site is one cluster and the keyspace that a trial uses there. Unless a method says otherwise,
// it is for the test's goroutine.
type site struct {
	*rig.Cluster
	t              *testing.T
	w              *migration
	keyspace       string
	user, password string // of new clients
	paused         map[*rig.Member]bool
}

// startSite runs a cluster that ends with the test. If the test fails, data and logs are kept.
func startSite(w *migration, keyspace string, o rig.Options) *site {
	t := w.t
	t.Helper()
	c := rig.StartInTest(t, testenv.FastDir(), o)
	return &site{Cluster: c, t: t, w: w, keyspace: keyspace, paused: map[*rig.Member]bool{}}
}

// urls is the value of --from for this site.
func (s *site) urls() string {
	scheme := "http://"
	if s.Secure {
		scheme = "https://"
	}
	return scheme + strings.Join(s.Endpoints(), ","+scheme)
}

// running lists the nodes that the test has neither killed nor paused.
func (s *site) running() []*rig.Member {
	return slices.DeleteFunc(slices.Clone(s.Members), func(m *rig.Member) bool { return !m.Started() || s.paused[m] })
}

// client connects etcd's client to the given nodes, or to all.
func (s *site) client(members ...*rig.Member) (client *clientv3.Client) {
	s.t.Helper()
	if len(members) == 0 {
		members = s.Members
	}
	var endpoints []string
	for _, m := range members {
		endpoints = append(endpoints, m.Addr)
	}
	s.w.within(rig.Timeout, "a login", func(context.Context) (err error) {
		client, err = s.Connect(s.user, s.password, s.keyspace, endpoints...)
		return err
	})
	s.t.Cleanup(func() { _ = client.Close() })
	return client
}

// conn returns a bare connection, which repeats no call and does not log in.
func (s *site) conn(m *rig.Member) *grpc.ClientConn {
	s.t.Helper()
	conn, err := s.Dial(s.keyspace, m.Addr)
	must(s.t, err)
	s.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// retry repeats a call at the running nodes until it succeeds. Each attempt has its own login and
// limit, because an etcd with Auth and mixed versions can leave a request unanswered.
func (s *site) retry(what string, call func(context.Context, *clientv3.Client) error) {
	s.t.Helper()
	s.w.within(rig.Timeout, what, func(ctx context.Context) error {
		client := s.client(s.running()...)
		defer client.Close()
		ctx, cancel := context.WithTimeout(ctx, rig.Timeout/4)
		defer cancel()
		return call(ctx, client)
	})
}

// put writes a key, perhaps more than once, and returns the revision.
func (s *site) put(key, value string) int64 {
	s.t.Helper()
	var r *clientv3.PutResponse
	s.retry("a put", func(ctx context.Context, c *clientv3.Client) (err error) {
		r, err = c.Put(ctx, key, value)
		return err
	})
	return r.Header.Revision
}

// revision reads linearizably.
func (s *site) revision() int64 {
	s.t.Helper()
	var r *clientv3.GetResponse
	s.retry("a read", func(ctx context.Context, c *clientv3.Client) (err error) {
		r, err = c.Get(ctx, "any")
		return err
	})
	return r.Header.Revision
}

// fencedRevision is revision for a source that may be a fenced keyspace, which lets only a link
// read its present.
func (s *site) fencedRevision() int64 {
	s.t.Helper()
	var r *clientv3.GetResponse
	s.retry("a link's read", func(ctx context.Context, c *clientv3.Client) (err error) {
		r, err = c.Get(metadata.AppendToOutgoingContext(ctx, source.LinkHeader, "true"), "any")
		return err
	})
	return r.Header.Revision
}

func (s *site) alarms() []*pb.AlarmMember {
	s.t.Helper()
	var r *clientv3.AlarmResponse
	s.retry("the list of alarms", func(ctx context.Context, c *clientv3.Client) (err error) {
		r, err = c.AlarmList(ctx)
		return err
	})
	return r.Alarms
}

// enableAuth turns on Auth at the source. The link and later clients of both sites log in as root.
func (s *site) enableAuth() {
	s.t.Helper()
	must(s.t, rig.EnableAuth(s.w.boundedContext(), s.client(), rootPassword))
	s.w.writeCredential("user", "root\n")
	s.w.writeCredential("password", rootPassword+"\n")
	for _, each := range []*site{s, s.w.target} {
		each.user, each.password = "root", rootPassword
	}
}

// leader waits until a running node says that it leads the keyspace, and no node reports a
// later term.
func (s *site) leader() (leader *rig.Member) {
	s.t.Helper()
	clients := map[*rig.Member]*clientv3.Client{}
	for _, m := range s.running() {
		clients[m] = s.client(m)
		defer clients[m].Close()
	}

	s.w.within(rig.Timeout, "a leader", func(ctx context.Context) error {
		var latest uint64
		leaders := map[uint64]*rig.Member{}
		errs := []error{errors.New("no node leads")}
		for m, client := range clients {
			ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
			r, err := pb.NewMaintenanceClient(client.ActiveConnection()).Status(ctx, &pb.StatusRequest{})
			cancel()
			if err == nil && r.Leader == r.Header.MemberId {
				leaders[r.RaftTerm] = m
			}
			latest, errs = max(latest, r.GetRaftTerm()), append(errs, err)
		}

		leader = leaders[latest]
		if leader == nil {
			return errors.Join(errs...)
		}
		return nil
	})
	return leader
}

func (s *site) kill(m *rig.Member) {
	s.t.Helper()
	must(s.t, m.Kill())
	delete(s.paused, m)
}

// start runs nodes that were killed. It waits for those of flotilla to be ready.
func (s *site) start(members ...*rig.Member) {
	s.t.Helper()
	for _, m := range members {
		must(s.t, m.Start())
	}
	if s.Server == rig.Flotilla {
		for _, m := range members {
			must(s.t, m.WaitReady(s.w.boundedContext()))
		}
	}
}

// restart kills the nodes, unless they have crashed, and then starts them.
func (s *site) restart(members ...*rig.Member) {
	s.t.Helper()
	for _, m := range members {
		s.kill(m)
	}
	s.start(members...)
}

func (s *site) pause(m *rig.Member) {
	s.t.Helper()
	must(s.t, m.Signal(syscall.SIGSTOP))
	s.paused[m] = true
}

func (s *site) resume(m *rig.Member) {
	s.t.Helper()
	must(s.t, m.Signal(syscall.SIGCONT))
	delete(s.paused, m)
}

func (s *site) crashAt(m *rig.Member, point crashpoint.Point) {
	s.t.Helper()
	must(s.t, m.CrashAt(point))
}

// putMany makes n revisions.
func (s *site) putMany(prefix string, n int) {
	s.t.Helper()
	s.retry("puts", func(ctx context.Context, c *clientv3.Client) (err error) {
		for i := 0; i < n && err == nil; i++ {
			_, err = c.Put(ctx, fmt.Sprint(prefix, i), "value")
		}
		return err
	})
}
