package tenancy

import (
	"context"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/tools/events"
	"k8s.io/client-go/util/workqueue"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	kube "sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller"
	"sigs.k8s.io/controller-runtime/pkg/controller/priorityqueue"
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/handler"
	"sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	"sigs.k8s.io/controller-runtime/pkg/metrics"
	"sigs.k8s.io/controller-runtime/pkg/predicate"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"
	"sigs.k8s.io/controller-runtime/pkg/source"

	"flotilla/catalog"
	"flotilla/deploy/controller/internal/v1alpha1"
	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/pki"
)

// Config configures a Controller. Most fields come from the program's flags.
type Config struct {
	// API is the client of Kubernetes. It must not read from a cache. The controller stores each
	// resource's CA in a Secret (its record), and a stale read would bring back a CA that has been
	// replaced.
	API    kube.Client
	Events events.EventRecorder
	// Credentials are those of a flotilla administrator. They are reloaded at each poll.
	Credentials *pki.Source

	// Release is the Helm release of flotilla that the controller serves.
	Release Release
	// Domain is the DNS domain of Kubernetes.
	Domain string
	// Endpoints are the addresses of the nodes' native ports.
	Endpoints []string
	// EtcdEndpoints are the addresses of the nodes' etcd ports. If they are set, the controller
	// checks that tenants can verify the nodes.
	EtcdEndpoints []string
	// Namespaces lists the namespaces whose resources are served. Empty means all.
	Namespaces []string
	// DefaultCluster makes the controller serve the resources that have no spec.cluster.
	DefaultCluster bool
	// Address is the address that clients are told to dial. Empty means the release's Service.
	Address string
	// Validity is how long a tenant's certificate is valid.
	Validity time.Duration
	// Compaction is the retention of new keyspaces, if neither the resource nor the cluster
	// sets one.
	Compaction string
	// LimitsFile is the file that says what each namespace may have.
	LimitsFile string
	// ServerCAFile is a file with further CAs that clients need to verify the nodes.
	ServerCAFile string
}

// Controller reconciles the Keyspace resources of one Helm release of flotilla. A tenant writes
// such a resource, and the controller makes its keyspace and the Secrets with which clients
// reach it.
//
// What each resource owns is stored in its record. A record is a Secret too, but in the release's
// namespace, where the tenant cannot change it.
//
// A resource is reconciled for one of two reasons:
//   - Kubernetes reports a change of the resource, of its record, or of one of its Secrets or
//     Services. AddTo sets up those watches.
//   - A poll finds a change that concerns it. Kubernetes cannot watch the flotilla cluster or the
//     mounted files, so the observer reads them periodically (pollLoop), and keeps the latest
//     observation.
type Controller struct {
	Config
	records      recordStore
	observer     observer
	gauges       *gauges
	pastRefusals pastRefusals
	// polled is closed after the first poll. Reconciles wait for it. Otherwise a controller that
	// has just won the leader election would have no observation yet, and would report the cluster
	// as unreachable.
	polled chan struct{}
	// afterStep is called after each write. Tests stop the controller there.
	afterStep func(step)
}

// New returns a Controller. It reads and checks the files that cfg names, but connects to nothing.
func New(cfg Config) (*Controller, error) {
	c := &Controller{
		Config: cfg, records: recordStore{api: cfg.API, release: cfg.Release}, gauges: newGauges(),
		polled: make(chan struct{}), afterStep: crashpoint.Here,
	}
	c.observer.cfg = &c.Config
	var first observation
	if err := c.observer.readFiles(&first); err != nil {
		return nil, err
	}
	c.observer.latest.Store(&first)
	return c, nil
}

// Revocations returns the certificates that the cluster had revoked at the last poll. The
// revocations for deleted keyspaces may be missing. known is false if the cluster could not be
// reached.
func (c *Controller) Revocations() (_ []catalog.Revocation, known bool) {
	o := c.observer.latest.Load()
	return o.revoked, o.reachable
}

// AddTo registers c with the manager m, which runs it while this process is the elected leader
// among the controllers. The watches that it sets up receive only the metadata of objects.
func (c *Controller) AddTo(m manager.Manager) error {
	c.gauges.register(metrics.Registry)
	changes := make(chan event.TypedGenericEvent[types.NamespacedName])
	err := m.Add(manager.RunnableFunc(func(ctx context.Context) error {
		c.pollLoop(ctx, changes)
		return nil
	}))
	if err != nil {
		return err
	}

	// keepLabelling adds the controller's labels to older objects of its own that lack them.
	if err := m.Add(manager.RunnableFunc(c.keepLabelling)); err != nil {
		return err
	}
	// A resource is reconciled if its spec has changed, if it was replaced, or if it has lost a
	// finalizer. A change of its status alone does not count.
	specChanged := predicate.Funcs{UpdateFunc: func(e event.UpdateEvent) bool {
		was, is := e.ObjectOld, e.ObjectNew
		return was.GetGeneration() != is.GetGeneration() ||
			was.GetUID() != is.GetUID() ||
			len(is.GetFinalizers()) < len(was.GetFinalizers())
	}}
	// A Service matters only when it is deleted.
	deleted := predicate.Funcs{
		CreateFunc: func(event.CreateEvent) bool { return false },
		UpdateFunc: func(event.UpdateEvent) bool { return false },
	}
	toResource := handler.EnqueueRequestsFromMapFunc(c.resourceOf)
	return builder.ControllerManagedBy(m).
		For(&v1alpha1.Keyspace{}, builder.OnlyMetadata, builder.WithPredicates(specChanged)).
		WatchesMetadata(&corev1.Secret{}, toResource, builder.WithPredicates(secretChanged)).
		WatchesMetadata(&corev1.Service{}, toResource, builder.WithPredicates(deleted)).
		WatchesRawSource(source.Channel(
			changes,
			handler.TypedFuncs[types.NamespacedName, reconcile.Request]{GenericFunc: enqueueLast},
		)).
		WithOptions(controller.Options{
			MaxConcurrentReconciles: workers, ReconciliationTimeout: 2 * workTimeout,
			RateLimiter: workqueue.NewTypedItemExponentialFailureRateLimiter[reconcile.Request](
				firstRetry, retryInterval,
			),
		}).
		Complete(c)
}

// secretChanged filters out most of the events that the controller's own writes cause.
//
//   - The controller creates a tenant's Secret with an owner. So only a new Secret without an owner
//     matters: it is a record, or comes from a restore.
//   - The controller itself updates records, which are the Secrets with recordLabel. So the update
//     of a record matters only if the operator has annotated it to revoke the resource's access.
//     The update of any other Secret always matters.
var secretChanged = predicate.Funcs{
	CreateFunc: func(e event.CreateEvent) bool { return len(e.Object.GetOwnerReferences()) == 0 },
	UpdateFunc: func(e event.UpdateEvent) bool {
		return e.ObjectOld.GetLabels()[recordLabel] == "" || asksToRevoke(e.ObjectNew)
	},
}

// enqueueLast queues a resource for which a poll has found a change. It uses a low priority, so
// that the resources that tenants have changed come first. The first poll of a new leader returns
// every resource, and a newly created resource should not wait for all of them.
func enqueueLast(
	_ context.Context,
	e event.TypedGenericEvent[types.NamespacedName],
	q workqueue.TypedRateLimitingInterface[reconcile.Request],
) {
	request := reconcile.Request{NamespacedName: e.Object}
	if ordered, ok := q.(priorityqueue.PriorityQueue[reconcile.Request]); ok {
		ordered.AddWithOpts(priorityqueue.AddOpts{Priority: new(handler.LowPriority)}, request)
	} else {
		q.Add(request)
	}
}

// resourceOf returns the Keyspace resource for which the controller has written s. s is a tenant's
// Secret, a record or a Service. Its annotation names the resource as NAMESPACE/NAME.
func (c *Controller) resourceOf(_ context.Context, s kube.Object) []reconcile.Request {
	namespace, name, _ := strings.Cut(s.GetAnnotations()[resourceAnnotation], "/")
	// A tenant can write the annotation, so do not let it point into another namespace. Only a
	// record, which lies in the release's namespace, may do that.
	validName := name != "" && !strings.ContainsAny(name, "/%")
	rightNamespace := s.GetNamespace() == namespace || s.GetNamespace() == c.Release.Namespace
	if !validName || !rightNamespace {
		return nil
	}
	return []reconcile.Request{{NamespacedName: types.NamespacedName{Namespace: namespace, Name: name}}}
}

// watches reports whether the controller serves the resources in namespace.
func (c *Controller) watches(namespace string) bool {
	return len(c.Namespaces) == 0 || slices.Contains(c.Namespaces, namespace)
}

// pollLoop polls until ctx ends, and sends the names of the resources that need a reconcile to
// changes. The first poll yields every name that has a record, even if the resource no longer
// exists.
func (c *Controller) pollLoop(ctx context.Context, changes chan<- event.TypedGenericEvent[types.NamespacedName]) {
	defer c.observer.close()
	for err := c.records.load(ctx); err != nil; err = c.records.load(ctx) {
		log.FromContext(ctx).Error(err, "no resource is reconciled until the records can be read")
		if syncutil.Sleep(ctx, pollInterval) != nil {
			return
		}
	}

	for ctx.Err() == nil {
		for _, resource := range c.poll(ctx) {
			select {
			case changes <- event.TypedGenericEvent[types.NamespacedName]{Object: resource}:
			case <-ctx.Done():
			}
		}
		interval := pollInterval
		if !c.observer.latest.Load().reachable {
			interval = time.Second
		}
		_ = syncutil.Sleep(ctx, interval) // the loop checks ctx
	}
}

// poll returns the resources for which something has changed in flotilla or in the mounted files.
func (c *Controller) poll(ctx context.Context) (resources []types.NamespacedName) {
	before := c.observer.latest.Load()
	// claimed lists the keyspaces that belong to some resource. usage is what one record owns.
	var claimed []string
	for _, usage := range c.records.all() {
		claimed = append(claimed, usage.keyspaces...)
	}
	if err := c.observer.poll(ctx, claimed); err == nil {
		c.gauges.lastPoll.SetToCurrentTime()
	} else if ctx.Err() == nil {
		log.FromContext(ctx).Error(err, "poll the cluster and the mounted files")
	}

	// After the first poll, let the reconciles begin.
	select {
	case <-c.polled:
	default:
		close(c.polled)
	}

	changed := c.observer.latest.Load().changedSince(before)
	for resource, usage := range c.records.all() {
		if changed(usage) {
			resources = append(resources, resource)
		}
	}
	return resources
}
