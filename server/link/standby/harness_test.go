package standby_test

import (
	"context"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/declared"
	"flotilla/internal/admin/ops"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd/etcdtest"
	"flotilla/snapshotstream/archive"
)

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	testenv.SaveCPU()
	m.Run()
}

// site is a simulated cluster with TLS.
type site struct {
	*etcdtest.Cluster
	t     *testing.T
	nodes int
	admin *client.Client
	// cut has a bit for each node whose new connections to the source are refused.
	cut atomic.Uint64
	// isNoDrill is the flag --not-a-drill of each apply.
	isNoDrill bool
}

// twoSites runs a test with two clusters that have different CAs. Only a has the keyspace default.
func twoSites(t *testing.T, nodesOfA, nodesOfB int, test func(t *testing.T, a, b *site)) {
	synctest.Test(t, func(t *testing.T) {
		a := newSite(t, nodesOfA, func(o etcdtest.Options) *etcdtest.Cluster { return etcdtest.Simulate(t, o) })
		test(t, a, newSite(t, nodesOfB, a.OtherSite))
	})
}

func newSite(t *testing.T, nodes int, start func(etcdtest.Options) *etcdtest.Cluster) *site {
	s := &site{t: t, nodes: nodes}
	var started atomic.Pointer[etcdtest.Cluster]
	dial := func(ctx context.Context, from flotilla.NodeID, addr string) (net.Conn, error) {
		if c := started.Load(); c != nil && s.cut.Load()>>from&1 == 0 {
			return c.DialTCP(ctx, addr)
		}
		return nil, errors.New("no route")
	}
	s.Cluster = start(etcdtest.Options{Nodes: nodes, TLS: true, DialSource: dial})
	started.Store(s.Cluster)
	s.admin = s.Client()
	return s
}

// ok fails the test if a call has failed.
func (s *site) ok(_ any, err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *site) ctx() context.Context {
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	s.t.Cleanup(cancel)
	return ctx
}

func (s *site) view() *catalog.View { return s.Node(s.Running()[0]).Host.View() }

func (s *site) prepare(format string, args ...any) (*declared.Plan, error) {
	f, err := declared.Parse("f", fmt.Sprintf(format, args...), "")
	if err != nil {
		return nil, err
	}
	f.NotADrill = s.isNoDrill
	return declared.Prepare(s.ctx(), s.admin, f)
}

func (s *site) apply(format string, args ...any) *declared.Plan {
	s.t.Helper()
	p, err := s.prepare(format, args...)
	s.ok(p, err)
	s.ok(nil, p.Apply(s.ctx(), s.admin, declared.Options{}))
	return p
}

// declaration returns the file that makes another cluster the standby of s. more has
// further fields.
func (s *site) declaration(more string) string {
	var urls []string
	for id := range flotilla.NodeID(s.nodes) {
		urls = append(urls, strings.TrimPrefix(s.URL(id+1), "https://"))
	}
	return fmt.Sprintf("standby: {of: [%s], credentials: %q, %s}\n",
		strings.Join(urls, ", "), s.StandbyCredentials(), more)
}

func pemOf(ca *etcdtest.Authority) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Certificate.Raw}))
}

// findings returns those about the standby and its links, each as "code: text".
func (s *site) findings() (list []string) {
	s.t.Helper()
	status, err := s.admin.Survey(s.ctx())
	s.ok(status, err)
	for _, f := range status.Findings {
		if slices.Contains([]string{"standby", "source", "link"}, strings.Split(f.Code, "_")[0]) {
			list = append(list, f.Code+": "+f.Text)
		}
	}
	return list
}

func (s *site) within(limit time.Duration, what string, done func() bool) {
	s.t.Helper()
	// the loop itself polls no faster
	if !poll.Every(time.Second).For(limit).Wait(context.Background(), done) {
		s.t.Fatalf("not within %v: %s; findings: %q", limit, what, s.findings())
	}
}

func (s *site) show(q ops.StandbyRequest) ops.StandbyPlan {
	s.t.Helper()
	p, err := ops.ShowStandby.Call(s.ctx(), s.admin, q)
	s.ok(p, err)
	return p
}

// awaitCopies waits until exactly these keyspaces are copies with the policy of their originals.
func (s *site) awaitCopies(names ...string) {
	s.t.Helper()
	s.within(time.Minute, fmt.Sprint("the copies ", names), func() bool {
		p := s.show(ops.StandbyRequest{})
		return slices.Equal(p.Current, names) && len(p.Copy)+len(p.Update) == 0
	})
}

func (s *site) awaitGreen() {
	s.t.Helper()
	s.within(30*time.Second, "no finding", func() bool { return len(s.findings()) == 0 })
}

func (s *site) awaitFinding(parts ...string) {
	s.t.Helper()
	s.within(30*time.Second, fmt.Sprint("a finding ", parts), func() bool {
		return slices.ContainsFunc(s.findings(), func(f string) bool {
			return !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(f, part) })
		})
	})
}

// settle outlasts two passes of the loop, for a test that nothing happens.
func settle() { time.Sleep(7 * time.Second) }

func (s *site) stop() {
	for _, id := range s.Running() {
		s.Kill(id)
	}
}

func (s *site) restart() {
	for id := range flotilla.NodeID(s.nodes) {
		s.Restart(id + 1)
	}
	s.admin = s.Client()
}

func (s *site) switchOver(q ops.SwitchRequest, names ...string) {
	s.t.Helper()
	for _, q.Keyspace = range names {
		r, err := ops.Switch.Call(s.ctx(), s.admin, q)
		s.ok(r, err)
		if !r.Switched {
			s.t.Fatalf("keyspace %s has not switched: %+v", q.Keyspace, r)
		}
	}
}

func (s *site) certificate(rights pki.Rights) tls.Certificate {
	return s.ClientTLS(rights).Certificates[0]
}

func ofKeyspace(name string) pki.Rights { return pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: name} }

// as makes one call on a new connection, which shows cert and dials the host name of a keyspace. An
// empty name dials the cluster's.
func (s *site) as(cert tls.Certificate, keyspace string, call func(context.Context, pb.KVClient) error) error {
	conf := s.AnonymousTLS()
	conf.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &cert, nil }
	options := []grpc.DialOption{etcdtest.WithTLS(conf)}
	if keyspace == "" {
		options = append(options, grpc.WithAuthority(etcdtest.Domain))
	}
	conn := s.Dial(s.Running()[0], keyspace, options...)
	defer conn.Close()
	return call(s.ctx(), pb.NewKVClient(conn))
}

func (s *site) put(cert tls.Certificate, keyspace, value string) error {
	return s.as(cert, keyspace, func(ctx context.Context, kv pb.KVClient) error {
		_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("k"), Value: []byte(value)})
		return err
	})
}

// get returns the value that put has written, or else the error.
func (s *site) get(cert tls.Certificate, keyspace string) (value string) {
	err := s.as(cert, keyspace, func(ctx context.Context, kv pb.KVClient) error {
		r, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte("k"), Serializable: true})
		for _, kv := range r.GetKvs() {
			value = string(kv.Value)
		}
		return err
	})
	if err != nil {
		return "refused: " + err.Error()
	}
	return value
}

// fill creates keyspaces, each with its name as a value.
func (s *site) fill(names ...string) {
	s.t.Helper()
	for _, name := range names {
		s.Create(name)
		s.ok(nil, s.put(s.certificate(pki.AllRights()), name, name))
	}
}

func (s *site) wantValue(cert tls.Certificate, keyspace, want string) {
	s.t.Helper()
	if got := s.get(cert, keyspace); got != want {
		s.t.Errorf("at the host %q: got %q, want %q", keyspace, got, want)
	}
}

func (s *site) wantRefusal(cert tls.Certificate, keyspace, reason string) {
	s.t.Helper()
	if got := s.get(cert, keyspace); !strings.HasPrefix(got, "refused") || !strings.Contains(got, reason) {
		s.t.Errorf("at the host %q: got %q, want a refusal with %q", keyspace, got, reason)
	}
}

func (s *site) policy(name string) declared.Actual {
	s.t.Helper()
	state, err := declared.Read(s.ctx(), s.admin, name)
	s.ok(state, err)
	return state.Keyspaces[name]
}

// restored stops a site of one node, and returns a cluster that is restored from its snapshot.
func (s *site) restored() *site { return s.restoredFrom(s.saved()) }

// saved returns the path of a new snapshot of the site.
func (s *site) saved() string {
	path := filepath.Join(s.t.TempDir(), "archive")
	manifest := archive.Manifest{
		ClusterID: s.view().Identity.ClusterID,
		Cluster:   "test",
		Epoch:     1,
		Saved:     time.Now().UTC().Truncate(time.Second),
		Program:   "v1",
	}
	f, err := archive.Create(path, manifest, archive.Fresh)
	s.ok(f, err)
	s.ok(s.admin.Save(s.ctx(), f, nil))
	return path
}

// restoredFrom stops a site of one node, and returns a cluster that is restored from a snapshot.
func (s *site) restoredFrom(path string) *site {
	s.stop()
	return newSite(s.t, 1, func(o etcdtest.Options) *etcdtest.Cluster {
		o.Replaces, o.Host = s.Cluster, func(cfg *flotilla.Config) {
			s.ok(flotilla.Restore(s.ctx(), flotilla.RestoreConfig{
				Archive: path,
				Dir:     cfg.Dir,
				NodeID:  1,
				Nodes:   cfg.InitialCluster,
				TLS:     cfg.TLS,
			}))
			cfg.InitialCluster = nil
		}
		return s.Beside(o)
	})
}
