package tenancy

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	kube "sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	"sigs.k8s.io/controller-runtime/pkg/metrics"

	"flotilla/deploy/controller/internal/v1alpha1"
	"flotilla/internal/util/syncutil"
)

// Access knows in which of its namespaces the controller may list Keyspace resources.
//
// When a namespace is deleted, the controller's Role there is deleted with it. A watch that cannot
// begin in that namespace would keep the controller from serving any other. So at the start, Served
// leaves out the namespaces that are forbidden. After that, Start repeats the check at intervals.
// The result feeds the readiness probe and a metric, and the controller restarts if a namespace
// that was left out is allowed again.
type Access struct {
	api kube.Client
	// watched lists the namespaces that the controller is configured to serve. If it serves all
	// namespaces, the only element is metav1.NamespaceAll.
	watched []string
	// leftOut are the namespaces that were forbidden at the start.
	leftOut []string
	// lastErr holds the error of the last check. That error is nil if the check succeeded.
	lastErr   atomic.Pointer[error]
	forbidden *prometheus.GaugeVec
}

// NewAccess returns the Access for the watched namespaces. An empty list stands for all namespaces.
// Call Served before any other method.
func NewAccess(api kube.Client, namespaces []string) *Access {
	if len(namespaces) == 0 {
		namespaces = []string{metav1.NamespaceAll}
	}
	return &Access{
		api:     api,
		watched: namespaces,
		forbidden: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "flotilla_controller_namespace_forbidden",
			Help: "1 if the controller may not list the Keyspace resources of a watched namespace.",
		}, []string{"resource_namespace"}),
	}
}

// Served returns the namespaces that the controller can serve. An empty list stands for all
// namespaces. It fails if every watched namespace is forbidden.
func (a *Access) Served(ctx context.Context) ([]string, error) {
	_, a.leftOut = a.check(ctx)
	// If all namespaces are forbidden, return the error of the check, which ready fetches.
	if len(a.leftOut) == len(a.watched) {
		return nil, a.ready(nil)
	}
	return slices.DeleteFunc(slices.Clone(a.watched), func(namespace string) bool {
		return namespace == metav1.NamespaceAll || slices.Contains(a.leftOut, namespace)
	}), nil
}

// AddTo registers a with the manager m, which then calls Start and reports the result of the last
// check at /readyz. It also registers the metric.
func (a *Access) AddTo(m manager.Manager) error {
	metrics.Registry.MustRegister(a.forbidden)
	return errors.Join(m.Add(a), m.AddReadyzCheck("namespaces", a.ready))
}

// NeedLeaderElection implements manager.LeaderElectionRunnable. It returns false, because a pod
// that is not the leader must report its readiness too.
func (*Access) NeedLeaderElection() bool { return false }

// Start implements manager.Runnable. It repeats the check until ctx ends or recheck fails.
func (a *Access) Start(ctx context.Context) error {
	for syncutil.Sleep(ctx, accessInterval) == nil {
		if err := a.recheck(ctx); err != nil {
			return err
		}
	}
	return nil
}

// recheck returns an error once a namespace that was left out is allowed again. That restarts the
// controller, because only a new process can watch the namespace.
func (a *Access) recheck(ctx context.Context) error {
	allowed, _ := a.check(ctx)
	for _, namespace := range a.leftOut {
		if slices.Contains(allowed, namespace) {
			return fmt.Errorf("namespace %s can be served again, so the controller restarts", namespace)
		}
	}
	return nil
}

// check tries to list the resources of each watched namespace. A namespace is in neither result if
// the API server gives no clear answer.
func (a *Access) check(ctx context.Context) (allowed, forbidden []string) {
	ctx, cancel := context.WithTimeout(ctx, workTimeout)
	defer cancel()
	var fault error
	for _, namespace := range a.watched {
		var list metav1.PartialObjectMetadataList
		list.SetGroupVersionKind(v1alpha1.Kind.GroupVersion().WithKind(v1alpha1.Kind.Kind + "List"))
		err := a.api.List(ctx, &list, kube.InNamespace(namespace), kube.Limit(1))
		if err == nil {
			allowed = append(allowed, namespace)
			a.forbidden.WithLabelValues(namespace).Set(0)
		} else if apierrors.IsForbidden(err) {
			forbidden = append(forbidden, namespace)
			a.forbidden.WithLabelValues(namespace).Set(1)
		}
		fault = errors.Join(fault, err)
	}

	// Store the result for the readiness probe, and log only the first of a series of failures.
	if before := a.lastErr.Swap(&fault); fault != nil && (before == nil || *before == nil) {
		log.FromContext(ctx).Error(fault, "some resources are not served: if their namespace was deleted, take it off controller.watchNamespaces")
	}
	return allowed, forbidden
}

// ready is the readiness probe. It returns the error of the last check, and ignores the request.
func (a *Access) ready(*http.Request) error { return *a.lastErr.Load() }
