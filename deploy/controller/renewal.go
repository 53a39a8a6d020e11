package main

import (
	"context"
	"flag"
	"log/slog"
	"time"

	"github.com/go-logr/logr"
	"sigs.k8s.io/controller-runtime/pkg/log"

	"flotilla/client"
	"flotilla/internal/operator/helm"
	"flotilla/internal/util/syncutil"
)

const (
	// renewalInterval is the time between two checks of the certificates. So it is also how long it
	// can take to replace a Secret that is deleted or damaged, or that holds a revoked certificate.
	renewalInterval = time.Minute
	// renewalTimeout limits one check, so that a request that hangs cannot block all later
	// renewals.
	renewalTimeout = 5 * time.Minute
)

// renewal keeps the certificates of a Helm release valid. A release is one installation of the
// chart. It keeps its certificates in Kubernetes Secrets: those of the nodes, the administrator,
// the metrics and the keyspaces that the chart's value "keyspaces" lists.
//
// renewal connects to the nodes only to learn of revocations. So it also works if they cannot be
// reached because their certificates have expired.
type renewal struct{ release helm.Release }

func (r *renewal) addFlags(f *flag.FlagSet) {
	f.Var((*validity)(&r.release.Validity), "renew-validity",
		"renew the release's own certificates, to last for this `duration`; works only in a pod of the release")
	f.Func("renew-hosts", "`HOST[,...]`: further names and addresses for the nodes' certificates",
		listInto(&r.release.Hosts))
	f.Func("renew-keyspaces", "`NAME[,...]` of the keyspaces that have a Secret of the release",
		listInto(&r.release.Keyspaces))
}

// open prepares the renewal. Without --renew-validity it does nothing. release.API, the client of
// Kubernetes, then stays nil, which makes Start and renewDue do nothing either.
func (r *renewal) open(o *options) (err error) {
	if r.release.Validity > 0 {
		r.release.Name = o.Release.Name
		r.release.Domain = o.Domain
		r.release.Cluster = o.cluster
		r.release.Log = slog.New(logr.ToSlogHandler(log.Log))
		r.release.Dial = func(ctx context.Context, c client.Config) (helm.Nodes, error) {
			return client.Dial(ctx, c)
		}
		r.release.API, err = helm.InPod()
	}
	return err
}

// Start renews certificates until ctx ends. It implements manager.Runnable, so among several
// replicas of the controller, only the elected leader runs it.
func (r *renewal) Start(ctx context.Context) error {
	for r.release.API != nil && ctx.Err() == nil {
		r.renewDue(ctx)
		_ = syncutil.Sleep(ctx, renewalInterval) // the loop checks ctx
	}
	return nil
}

// renewDue replaces the certificates that are due. It only logs a failure. If the failure lasts,
// the nodes warn of their certificates' expiry.
func (r *renewal) renewDue(ctx context.Context) {
	if r.release.API == nil {
		return
	}
	timed, cancel := context.WithTimeout(ctx, renewalTimeout)
	defer cancel()
	if err := r.release.RenewDue(timed); err != nil && ctx.Err() == nil {
		r.release.Log.Error("renew the certificates of the release", "error", err)
	}
}
