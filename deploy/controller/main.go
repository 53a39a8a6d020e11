// Command flotilla-controller turns Keyspace resources into keyspaces and Secrets. The Helm chart
// runs it.
//
// It is a module of its own, so that neither the node nor a program that embeds flotilla compiles
// the libraries of Kubernetes.
package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/go-logr/logr"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/klog/v2"
	"sigs.k8s.io/controller-runtime/pkg/cache"
	kube "sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/config"
	"sigs.k8s.io/controller-runtime/pkg/healthz"
	"sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	"sigs.k8s.io/controller-runtime/pkg/manager/signals"
	metricsserver "sigs.k8s.io/controller-runtime/pkg/metrics/server"

	"flotilla/deploy/controller/internal/tenancy"
	"flotilla/deploy/controller/internal/v1alpha1"
	"flotilla/quictransport/pki"
)

// Several pods of the controller may run, and they elect a leader through a Lease of Kubernetes. A
// leader that is stopped hands the Lease over immediately. One that is killed is replaced after
// leaseDuration.
const (
	leaseDuration = 12 * time.Second
	renewDeadline = 9 * time.Second
	retryPeriod   = 2 * time.Second
)

func main() {
	var o options
	if err := o.parse(os.Args[1:]); err != nil {
		fmt.Fprintf(os.Stderr, "flotilla-controller: %v\nsee flotilla-controller --help\n", err)
		os.Exit(2)
	}
	logger := logr.FromSlogHandler(slog.NewTextHandler(os.Stderr, nil))
	log.SetLogger(logger)
	klog.SetLogger(logger)
	if err := run(signals.SetupSignalHandler(), &o); err != nil {
		fmt.Fprintln(os.Stderr, "flotilla-controller:", err)
		os.Exit(1)
	}
}

// run starts the controller, and returns when ctx ends. The controller serves one release, which is
// one installation of the Helm chart. It has three parts:
//   - The tenancy controller turns Keyspace resources into keyspaces and Secrets. Its configuration
//     is embedded in o, and run fills in the rest of it: the client of Kubernetes (o.API), the
//     certificate for flotilla's nodes (o.Credentials), and the recorder of events.
//   - access checks which of the watched namespaces Kubernetes lets the controller use.
//   - o.renewal renews the release's own certificates, such as those of the nodes and the
//     administrator.
//
// If o.removeFinalizers is set, run starts nothing, and only calls removeFinalizers.
func run(ctx context.Context, o *options) error {
	scheme := runtime.NewScheme()
	v1alpha1.AddToScheme(scheme)
	if err := corev1.AddToScheme(scheme); err != nil {
		return err
	}

	apiServer, err := config.GetConfig()
	if err != nil {
		return err
	}

	o.API, err = kube.New(apiServer, kube.Options{Scheme: scheme})
	if err != nil {
		return err
	}
	if o.removeFinalizers {
		return removeFinalizers(ctx, o)
	}
	if err := o.renewal.open(o); err != nil {
		return err
	}

	o.Credentials, err = pki.OpenClient(o.tlsDir, o.cluster)
	if err != nil {
		// The controller's own certificate may have expired. Renew it, so that a later start finds
		// the new one.
		o.renewal.renewDue(ctx)
		return err
	}

	access := tenancy.NewAccess(o.API, o.Namespaces)
	o.Namespaces, err = access.Served(ctx)
	if err != nil {
		// Renew anyway: a problem with a tenant's namespace must not let the nodes'
		// certificates expire.
		o.renewal.renewDue(ctx)
		return err
	}

	m, err := manager.New(apiServer, manager.Options{
		Scheme:                        scheme,
		Cache:                         cacheOptions(o),
		HealthProbeBindAddress:        o.healthListen,
		Metrics:                       metricsserver.Options{BindAddress: o.metricsListen},
		LeaderElection:                true,
		LeaderElectionNamespace:       o.Release.Namespace,
		LeaderElectionID:              o.Release.Name + "-controller",
		LeaderElectionReleaseOnCancel: true,
		LeaseDuration:                 new(leaseDuration),
		RenewDeadline:                 new(renewDeadline),
		RetryPeriod:                   new(retryPeriod),
	})
	if err != nil {
		return err
	}

	o.Events = m.GetEventRecorder(v1alpha1.Group + "/controller")
	c, err := tenancy.New(o.Config)
	if err != nil {
		return err
	}

	// The renewal learns from the tenancy controller which certificates have been revoked.
	o.renewal.release.Revoked = c.Revocations
	// The health check is a mere ping, which does not depend on flotilla's nodes. Restarting the
	// controller would not help while they are down. Also, Helm waits for this pod to be ready
	// while the nodes are still starting.
	err = errors.Join(c.AddTo(m), access.AddTo(m), m.Add(&o.renewal), m.AddHealthzCheck("ping", healthz.Ping))
	if err != nil {
		return err
	}
	return m.Start(ctx)
}

// cacheOptions returns the options of the manager's cache of Kubernetes objects. Of the Secrets and
// Services, the cache watches only those that this release's controller has written.
func cacheOptions(o *options) cache.Options {
	all := cache.Options{DefaultTransform: cache.TransformStripManagedFields()}
	secrets := cache.ByObject{Label: labels.SelectorFromSet(o.Release.Labels())}
	// An empty o.Namespaces means that all namespaces are served. Otherwise watch only those
	// listed. Secrets are also watched in the release's own namespace, because the controller keeps
	// a Secret there for each resource, which records what that resource owns.
	if len(o.Namespaces) > 0 {
		all.DefaultNamespaces = map[string]cache.Config{}
		secrets.Namespaces = map[string]cache.Config{o.Release.Namespace: {}}
		for _, namespace := range o.Namespaces {
			all.DefaultNamespaces[namespace] = cache.Config{}
			secrets.Namespaces[namespace] = cache.Config{}
		}
	}
	services := cache.ByObject{Label: secrets.Label, Namespaces: map[string]cache.Config{o.Release.Namespace: {}}}
	all.ByObject = map[kube.Object]cache.ByObject{&corev1.Secret{}: secrets, &corev1.Service{}: services}
	return all
}

// removeFinalizers removes the release's finalizers from the resources in the watched namespaces,
// so that they can be deleted after the release has been uninstalled.
func removeFinalizers(ctx context.Context, o *options) (err error) {
	if len(o.Namespaces) == 0 {
		return tenancy.RemoveFinalizers(ctx, o.API, o.Release, corev1.NamespaceAll)
	}
	for _, namespace := range o.Namespaces {
		err = errors.Join(err, tenancy.RemoveFinalizers(ctx, o.API, o.Release, namespace))
	}
	return err
}
