package tenancy

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-logr/logr"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/uuid"
	clienttesting "k8s.io/client-go/testing"
	kube "sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/fake"
	"sigs.k8s.io/controller-runtime/pkg/client/interceptor"
	"sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"
	"sigs.k8s.io/yaml"

	"flotilla/client"
	"flotilla/client/declared"
	"flotilla/deploy/controller/internal/v1alpha1"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd/etcdtest"
)

// testEnv is a real flotilla node, a fake API server and a controller. Resources and Secrets are
// named NAMESPACE/NAME.
type testEnv struct {
	*testing.T
	nodes      *etcdtest.Cluster
	cfg        Config
	controller *Controller

	mu     sync.Mutex
	events []string
	steps  []step
	// kill is called when steps has killAt entries.
	kill   context.CancelFunc
	killAt int
}

func newTestEnv(t *testing.T) *testEnv {
	t.Parallel()
	log.SetLogger(logr.Discard())
	w := &testEnv{T: t, nodes: etcdtest.Start(t, etcdtest.Options{TLS: true, Complete: true})}
	bundle, err := w.nodes.CA.IssueClient("test", time.Hour)
	w.check(err)
	admin, err := bundle.Credentials()
	w.check(err)
	w.cfg = Config{
		API:            w.fakeAPI(),
		Events:         w,
		Credentials:    pki.NewSource(admin),
		Release:        Release{"system", "flotilla"},
		Domain:         "cluster.local",
		Endpoints:      []string{w.nodes.Node(1).Host.View().Topology.Nodes[0].Addr},
		DefaultCluster: true,
		Validity:       90 * day,
		Compaction:     "1h",
		LimitsFile:     filepath.Join(t.TempDir(), "limits.yaml"),
	}
	w.check(os.WriteFile(w.cfg.LimitsFile, []byte("default: {keyspaces: 1000, storage: 9Ti}"), 0o600))
	w.restart()
	t.Cleanup(func() { w.controller.observer.close() })
	w.check(w.admin().Set(t.Context(), "replication", "1"))
	return w
}

// fakeAPI refuses writes after their context has ended, so that cancelling it stands for a kill.
func (w *testEnv) fakeAPI() kube.Client {
	scheme := runtime.NewScheme()
	v1alpha1.AddToScheme(scheme)
	w.check(corev1.AddToScheme(scheme))
	alive := func(ctx context.Context, write func() error) error {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		return write()
	}
	// the default one is slow
	tracker := clienttesting.NewObjectTracker(scheme, serializer.NewCodecFactory(scheme).UniversalDecoder())
	clientBuilder := fake.NewClientBuilder().WithScheme(scheme).WithObjectTracker(tracker)
	return clientBuilder.WithStatusSubresource(&v1alpha1.Keyspace{}).WithInterceptorFuncs(interceptor.Funcs{
		Create: func(ctx context.Context, c kube.WithWatch, o kube.Object, opts ...kube.CreateOption) error {
			o.SetUID(uuid.NewUUID())
			// A namespace begins with its first object.
			namespace := &corev1.Namespace{}
			namespace.Name, namespace.UID = o.GetNamespace(), uuid.NewUUID()
			if err := c.Create(ctx, namespace); kube.IgnoreAlreadyExists(err) != nil {
				return err
			}
			return alive(ctx, func() error { return c.Create(ctx, o, opts...) })
		},
		Update: func(ctx context.Context, c kube.WithWatch, o kube.Object, opts ...kube.UpdateOption) error {
			return alive(ctx, func() error { return c.Update(ctx, o, opts...) })
		},
		Delete: func(ctx context.Context, c kube.WithWatch, o kube.Object, opts ...kube.DeleteOption) error {
			return alive(ctx, func() error { return c.Delete(ctx, o, opts...) })
		},
		Patch: func(
			ctx context.Context,
			c kube.WithWatch,
			o kube.Object,
			p kube.Patch,
			opts ...kube.PatchOption,
		) error {
			return alive(ctx, func() error { return c.Patch(ctx, o, p, opts...) })
		},
		SubResourcePatch: func(
			ctx context.Context,
			c kube.Client,
			_ string,
			o kube.Object,
			p kube.Patch,
			opts ...kube.SubResourcePatchOption,
		) error {
			return alive(ctx, func() error { return c.Status().Patch(ctx, o, p, opts...) })
		},
	}).Build()
}

func (w *testEnv) Eventf(_, _ runtime.Object, _, reason, _, format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.events = append(w.events, reason+": "+fmt.Sprintf(format, args...))
}

func (w *testEnv) wantEvent(part string) {
	w.Helper()
	if !slices.ContainsFunc(w.events, func(e string) bool { return strings.Contains(e, part) }) {
		w.Errorf("no event says %q: %q", part, w.events)
	}
	w.events = nil
}

func (w *testEnv) check(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *testEnv) equal(what string, got, want any) {
	w.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		w.Fatalf("%s: got %v, want %v", what, got, want)
	}
}

// restart replaces the controller with one that remembers nothing.
func (w *testEnv) restart() {
	if w.controller != nil {
		w.controller.observer.close()
	}
	c, err := New(w.cfg)
	w.check(err)
	c.afterStep = func(s step) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.steps = append(w.steps, s)
		if len(w.steps) == w.killAt {
			w.kill()
		}
	}
	w.check(c.records.load(w.Context()))
	c.poll(w.Context())
	w.controller = c
}

func (w *testEnv) admin() *client.Client { return w.controller.observer.client }

// poll reconciles those resources that a poll names, and no others.
func (w *testEnv) poll() {
	w.Helper()
	for _, resource := range w.controller.poll(w.Context()) {
		w.reconcile(resource.String())
	}
}

func (w *testEnv) limit(text string) {
	w.Helper()
	w.check(os.WriteFile(w.cfg.LimitsFile, []byte(text), 0o600))
	w.poll()
}

func key(name string) types.NamespacedName {
	namespace, name, _ := strings.Cut(name, "/")
	return types.NamespacedName{Namespace: namespace, Name: name}
}

func (w *testEnv) reconcile(name string) time.Duration {
	w.Helper()
	result, err := w.controller.Reconcile(w.Context(), reconcile.Request{NamespacedName: key(name)})
	w.check(err)
	return result.RequeueAfter
}

// killAfter reconciles until the nth write, and then starts a new controller. It reports whether
// there were that many writes.
func (w *testEnv) killAfter(n int, name string) bool {
	ctx, kill := context.WithCancel(w.Context())
	defer kill()
	w.steps, w.kill, w.killAt = nil, kill, n
	_, _ = w.controller.Reconcile(ctx, reconcile.Request{NamespacedName: key(name)})
	w.killAt = 0
	w.restart()
	return ctx.Err() != nil
}

// resource returns one without a UID if it does not exist.
func (w *testEnv) resource(name string) *v1alpha1.Keyspace {
	k := &v1alpha1.Keyspace{}
	k.Namespace, k.Name = key(name).Namespace, key(name).Name
	w.check(kube.IgnoreNotFound(w.cfg.API.Get(w.Context(), key(name), k)))
	return k
}

// declare is `kubectl apply`, with the fields of the spec in YAML's flow style.
func (w *testEnv) declare(name, spec string) {
	w.Helper()
	k := w.resource(name)
	k.Spec = v1alpha1.Spec{}
	w.check(yaml.UnmarshalStrict([]byte("{"+spec+"}"), &k.Spec))
	k.Generation++
	if k.UID == "" {
		w.check(w.cfg.API.Create(w.Context(), k))
	} else {
		w.check(w.cfg.API.Update(w.Context(), k))
	}
}

// apply declares a resource, and checks that one reconcile leads to the reason and that a second
// one writes nothing.
func (w *testEnv) apply(name, spec, reason string) v1alpha1.Status {
	w.Helper()
	w.declare(name, spec)
	w.reconcile(name)
	w.wantReason(name, reason)
	w.steps = nil
	w.reconcile(name)
	w.equal("writes of a second reconcile", w.steps, "[]")
	return w.resource(name).Status
}

func (w *testEnv) wantReason(name, reason string) {
	w.Helper()
	c := meta.FindStatusCondition(w.resource(name).Status.Conditions, conditionReady)
	if c == nil || c.Reason != reason {
		w.Fatalf("%s: got %v, want the reason %s", name, c, reason)
	}
}

func (w *testEnv) remove(name string) {
	w.Helper()
	w.check(kube.IgnoreNotFound(w.cfg.API.Delete(w.Context(), w.resource(name))))
	w.reconcile(name)
	w.equal("UID after the deletion", w.resource(name).UID, "")
}

// secret returns one without data if it does not exist.
func (w *testEnv) secret(name string) *corev1.Secret {
	s := &corev1.Secret{}
	s.Namespace, s.Name = key(name).Namespace, key(name).Name
	w.check(kube.IgnoreNotFound(w.cfg.API.Get(w.Context(), key(name), s)))
	return s
}

func (w *testEnv) actual(keyspace string) declared.Actual {
	w.Helper()
	state, err := declared.Read(w.Context(), w.admin(), keyspace)
	w.check(err)
	return state.Keyspaces[keyspace]
}

// clientOf returns the credentials in a resource's default Secret.
func (w *testEnv) clientOf(name string) *tls.Config {
	w.Helper()
	data := w.secret(name + "-etcd-client").Data
	return w.tls(data["ca.crt"], data["tls.crt"], data["tls.key"])
}

func (w *testEnv) tls(cas, cert, key []byte) *tls.Config {
	w.Helper()
	pair, err := tls.X509KeyPair(cert, key)
	w.check(err)
	conf := &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: x509.NewCertPool()}
	conf.RootCAs.AppendCertsFromPEM(cas)
	return conf
}

// put writes a value over etcd's API. Without a keyspace it dials the cluster's own name.
func (w *testEnv) put(conf *tls.Config, keyspace, value string) (*pb.PutResponse, error) {
	conn := w.nodes.Dial(
		1,
		keyspace,
		etcdtest.WithTLS(conf),
		grpc.WithAuthority(strings.TrimPrefix(keyspace+"."+etcdtest.Domain, ".")),
	)
	defer conn.Close()
	return pb.NewKVClient(conn).Put(w.Context(), &pb.PutRequest{Key: []byte("k"), Value: []byte(value), PrevKv: true})
}

// swap is put, and returns the previous value or "refused".
func (w *testEnv) swap(conf *tls.Config, keyspace, value string) string {
	w.Helper()
	r, err := w.put(conf, keyspace, value)
	if code := status.Code(err); code == codes.Unauthenticated || code == codes.PermissionDenied {
		return "refused"
	}
	w.check(err)
	return string(r.GetPrevKv().GetValue())
}
