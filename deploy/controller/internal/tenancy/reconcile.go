package tenancy

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	"sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"flotilla/client/declared"
	"flotilla/deploy/controller/internal/v1alpha1"
	"flotilla/internal/sys/crashpoint"
)

// step names one kind of write that the controller makes. Each write is logged and counted, and
// tests can crash the controller after it.
type step = crashpoint.Point

const (
	finalizerAdded   step = "finalizer-added"
	resourceMarked   step = "resource-marked"
	recordSaved      step = "record-saved"
	keyspaceChanged  step = "keyspace-changed"
	trustChanged     step = "trust-changed"
	serviceCreated   step = "service-created"
	secretWritten    step = "secret-written"
	statusWritten    step = "status-written"
	accessRevoked    step = "access-revoked"
	secretDeleted    step = "secret-deleted"
	serviceDeleted   step = "service-deleted"
	keyspaceDeleted  step = "keyspace-deleted"
	recordDeleted    step = "record-deleted"
	finalizerRemoved step = "finalizer-removed"
)

// reconciliation holds the state of one call of Reconcile, for one resource name.
//
// A tenant asks for keyspaces with a Keyspace resource in Kubernetes: one main keyspace, and
// optionally further ones, its shards. The controller creates them in flotilla, and puts
// certificates for them into Secrets. To do that it compares three things:
//   - The resource says what the tenant wants.
//   - The record is a Secret in which the controller keeps what that resource name owns: a CA for
//     the clients' certificates, and a claim on each keyspace. It outlives the resource.
//   - The state says how the keyspaces in flotilla actually are.
//
// A resource that exists is brought to its declared state (ensureDeclared). For one that is
// deleted, the access is ended (finalize).
type reconciliation struct {
	*Controller
	// observed is the result of the last background poll of the flotilla cluster.
	observed *observation
	// resource is nil if it is absent, or belongs to another Helm release of flotilla (see serves).
	resource *v1alpha1.Keyspace
	record   *record
	// namespaceUID is the UID of the resource's namespace. It is read only for a live resource.
	namespaceUID types.UID
	// state has the keyspaces of the record and of the spec. It is read again after each change.
	state *declared.State
	// ca is the resource's CA, or nil if it needs a new one.
	ca *keyPair
	// certificates are those in the Secrets.
	certificates []*x509.Certificate
	// lacksRetention says that an adopted keyspace, one that the controller has not created, has no
	// retention of history, and that the spec sets none.
	lacksRetention bool
	// pollDisagrees says that a fresh look at the keyspaces' health differs from the last poll's.
	pollDisagrees bool
}

// Reconcile implements reconcile.Reconciler. If everything is already as the resource declares, it
// writes nothing.
func (c *Controller) Reconcile(ctx context.Context, q reconcile.Request) (reconcile.Result, error) {
	select {
	case <-c.polled:
		// The first poll has ended, so it is known whether the cluster can be reached.
	case <-ctx.Done():
		return reconcile.Result{}, context.Cause(ctx)
	}
	// A resource in a namespace that the controller does not watch is not served. Its record is
	// still read, so that no other resource can claim its keyspaces.
	if !c.watches(q.Namespace) {
		_, err := c.records.read(ctx, q.NamespacedName)
		return reconcile.Result{}, err
	}

	p := &reconciliation{
		Controller: c,
		observed:   c.observer.latest.Load(),
		resource:   &v1alpha1.Keyspace{},
	}
	err := c.API.Get(ctx, q.NamespacedName, p.resource)
	if apierrors.IsNotFound(err) || (err == nil && !c.serves(p.resource)) {
		p.resource = nil
	} else if err != nil {
		return reconcile.Result{}, err
	}

	p.record, err = c.records.read(ctx, q.NamespacedName)
	if err != nil {
		if p.resource != nil { // write the error to the status, so that it does not stay Ready
			err = errors.Join(err, p.writeStatus(ctx, err))
		}
		return reconcile.Result{}, err
	}

	// Warn if the resource has vanished although its deletion was never seen.
	p.reportAbsence(ctx)
	work, cancel := context.WithTimeout(ctx, workTimeout)
	defer cancel()
	// Maintain a live resource, and finalize one that is deleted or absent. whyNotReady adds the
	// reasons why a maintained resource may still not be ready. A deleted resource gets a status
	// only if its finalization has failed, because it then still exists.
	if p.resource != nil && p.resource.DeletionTimestamp == nil {
		err = p.whyNotReady(ctx, p.ensureDeclared(work))
	} else {
		err = p.finalize(work)
		if err == nil || p.resource == nil {
			c.gauges.forget(q.NamespacedName)
			return reconcile.Result{}, err
		}
	}
	// A conflict means that another writer was first, which says nothing about the keyspace. Retry
	// without changing the status.
	if apierrors.IsConflict(err) {
		return reconcile.Result{RequeueAfter: firstRetry}, nil
	}

	if reportErr := p.writeStatus(ctx, err); reportErr != nil {
		return reconcile.Result{}, errors.Join(err, reportErr)
	}
	return p.schedule(err)
}

// serves reports whether a resource belongs to this controller. Each Helm release of flotilla is
// one flotilla cluster with a controller of its own. Normally the spec names the release, in its
// field Cluster. If it does not, the resource belongs to a release that is marked as the default
// (DefaultCluster). If several are, it belongs to the first that adds its finalizer.
func (c *Controller) serves(k *v1alpha1.Keyspace) bool {
	if k.Spec.Cluster != "" {
		return k.Spec.Cluster == c.Release.String()
	}
	i := slices.IndexFunc(k.Finalizers, func(f string) bool {
		return strings.HasSuffix(f, finalizerSuffix)
	})
	if i >= 0 {
		return k.Finalizers[i] == c.Release.finalizer()
	}
	// The resource has no finalizer. It may have lost one through `kubectl replace` or an
	// uninstall, and its data is then still in the cluster that the status names.
	if k.Status.Cluster != "" {
		return k.Status.Cluster == c.Release.String()
	}
	return c.DefaultCluster
}

// ensureDeclared brings a resource to its declared state. If a part of the spec is refused, the
// rest is still maintained. For example, if the quota is too large, the certificates of a running
// control plane are still renewed.
//
// syncMark lists the resource's keyspaces in an annotation. It runs at the start, where it also
// adds the finalizer, and again after keyspaces may have been created.
func (p *reconciliation) ensureDeclared(ctx context.Context) error {
	if err := p.syncMark(ctx); err != nil {
		return err
	}
	// Read the namespace only now that the finalizer keeps it from being replaced.
	if err := p.readNamespace(ctx); err != nil {
		return err
	}
	if !p.record.Deleted && p.record.revokeRequested && p.isStranger() {
		// The record belongs to an earlier resource of this name, which may have been another
		// tenant's. The present resource is then called a stranger. The operator has asked, with an
		// annotation on the record, to end the earlier resource's access. So treat the earlier
		// resource as deleted.
		p.record.Deleted = true
	}
	if err := p.readState(ctx); err != nil {
		return err
	}
	// A restore gives a keyspace a new Raft group. Update the claims accordingly.
	if err := p.followRestores(ctx); err != nil {
		return err
	}
	// An earlier resource of this name was deleted, and its access has yet to be revoked.
	if p.record.Deleted {
		if err := p.retireAll(ctx); err != nil {
			return err
		}
	}

	if err := p.loadCA(); err != nil {
		return err
	}
	// An earlier resource of this name still has access, and may be another tenant's (mark.go).
	if p.isStranger() {
		err := cmp.Or(p.maintainUnserved(ctx), p.refuseStranger())
		p.state = nil // the status must not describe another tenant's keyspaces
		return err
	}

	firstErr := p.syncKeyspaces(ctx)
	// The resource has no usable keyspace, so it gets no certificates either.
	if len(p.record.active()) == 0 {
		return cmp.Or(firstErr, p.maintainUnserved(ctx))
	}
	firstErr = cmp.Or(firstErr, p.syncTenantLimits(ctx, p.limitsInSpec()))
	if err := p.saveRecord(ctx); err != nil {
		return err
	}
	if err := p.syncMark(ctx); err != nil {
		return err
	}

	if err := p.syncCA(ctx); err != nil {
		return err
	}
	// All of these run, in this order, and the first error is reported.
	return cmp.Or(firstErr, p.syncServices(ctx), p.syncSecrets(ctx), p.syncTenantCAs(ctx), p.saveRecord(ctx))
}

// readNamespace sets p.namespaceUID. If the record belongs to this very resource, the claims that
// are not retained are its own, and so get that UID even if the rest of the reconcile is refused.
func (p *reconciliation) readNamespace(ctx context.Context) error {
	var namespace corev1.Namespace
	if err := p.API.Get(ctx, types.NamespacedName{Name: p.resource.Namespace}, &namespace); err != nil {
		return fmt.Errorf("read the namespace: %w", err)
	}
	p.namespaceUID = namespace.UID
	for _, c := range p.record.Claims {
		if p.record.UID == p.resource.UID && c.Phase != retained {
			c.NamespaceUID = p.namespaceUID
		}
	}
	return nil
}

// maintainUnserved does the upkeep for a resource that gets no new certificates, because it is
// absent, has no usable keyspace, or may not be the tenant that its record belongs to (isStranger).
// The existing clients keep their access. But if the operator has distrusted or revoked their CA at
// the main keyspace, it makes the shards distrust that CA too.
func (p *reconciliation) maintainUnserved(ctx context.Context) (firstErr error) {
	for _, c := range p.record.Claims {
		// obsolete selects the CAs to distrust. Normally those are the CAs that the controller has
		// made and the record no longer lists, but never the resource's present CA. A claim is
		// retained if the keyspace is kept although the access to it has ended. There obsolete
		// selects every CA that the controller has added.
		obsolete := func(ca *x509.Certificate) bool {
			return p.record.supersedes(ca) && (p.ca == nil || !p.ca.hasKeyOf(ca))
		}
		if c.Phase == retained {
			obsolete = p.record.controllerAdded
		}
		firstErr = cmp.Or(firstErr, p.changeTrust(ctx, c, obsolete))
	}
	// No spec is in effect, so the operator's limits hold.
	firstErr = cmp.Or(firstErr, p.syncTenantLimits(ctx, nil))
	p.dropDeleted()
	return cmp.Or(firstErr, p.saveRecord(ctx))
}

// readState sets p.state. It reads the keyspaces that the record claims, and those that the
// spec wants.
func (p *reconciliation) readState(ctx context.Context) error {
	if !p.observed.reachable {
		return errUnreachable
	}
	names := usageOf(p.record.Claims).keyspaces
	for _, w := range p.wanted() {
		names = append(names, w.keyspace)
	}
	state, err := declared.Read(ctx, p.observed.client, union(names)...)
	if err == nil {
		p.state = state
	}
	return err
}

// saveRecord writes the record to its Secret, if it has changed.
func (p *reconciliation) saveRecord(ctx context.Context) error {
	done, err := p.records.write(ctx, p.record)
	if done != "" {
		p.logWrite(ctx, done, p.Release.recordKey(p.record.Resource).Name)
	}
	return err
}

// logWrite logs and counts a write of the kind s that has been made. what names the thing written.
func (p *reconciliation) logWrite(ctx context.Context, s step, what string) {
	log.FromContext(ctx).Info("wrote", "step", string(s), "what", what)
	p.gauges.writes.WithLabelValues(string(s)).Inc()
	p.afterStep(s)
}

// needsQuickRetry reports whether err may be gone soon. A refusal, which is a known reason why the
// resource is not ready, such as an exceeded limit, normally lasts. It does not if a failed write
// has caused it, or if the cluster is unreachable.
func needsQuickRetry(err error) bool {
	known, refused := errors.AsType[*refusal](err)
	if !refused {
		return true
	}
	return known.cause != nil || errors.Is(err, errUnreachable)
}

// schedule returns when to reconcile again after a reconcile that ended with err.
func (p *reconciliation) schedule(err error) (reconcile.Result, error) {
	if err != nil && needsQuickRetry(err) {
		// The work queue retries an error soon, with a backoff.
		return reconcile.Result{}, err
	}
	after := resyncInterval
	if err != nil {
		after = retryInterval
	}
	if p.pollDisagrees {
		after = pollInterval
	}
	// Wait between half of that time and all of it, so that resources that were created together
	// are not checked together. Come back earlier if a certificate is due for renewal.
	after = wait.Jitter(after/2, 1)
	for _, c := range p.certificates {
		after = min(after, time.Until(renewalOf(c)))
	}
	return reconcile.Result{RequeueAfter: max(after, firstRetry)}, nil
}
