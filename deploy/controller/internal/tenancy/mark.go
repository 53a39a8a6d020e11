package tenancy

import (
	"context"
	"fmt"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	kube "sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"

	"flotilla/deploy/controller/internal/v1alpha1"
)

// This file recognizes a Keyspace resource after Kubernetes was restored from a backup.
//
// The controller stores what a resource owns in a record, which it finds by the resource's name.
// The record has the resource's UID, and a claim on each of its keyspaces. A restored resource has
// a new UID and no status, and its record may be restored later than the resource. In between, the
// resource looks new. It must not get a new, empty keyspace in place of its data.
//
// So the controller writes a "mark" on the resource: an annotation that lists the keyspaces that
// the resource has had. The mark is restored together with the resource. A tenant can forge the
// mark, but gains nothing, because any resource of this name may have the data that the
// record lists.
//
// A resource's spec asks for one main keyspace, and perhaps for further ones, called shards.
// p.wanted returns them all.

// syncMark adds the finalizer, and marks the resource with those keyspaces of its spec that it is
// known to have had. The first write sets both the finalizer and the annotation, even if the list
// is empty. So a resource that has the finalizer and no annotation comes from version 0.4, which
// wrote no marks.
func (p *reconciliation) syncMark(ctx context.Context) error {
	var had []string
	for _, w := range p.wanted() {
		known, err := p.hasHad(ctx, w)
		if err != nil {
			return err
		}
		if known {
			had = append(had, w.keyspace)
		}
	}

	before := p.resource.DeepCopy()
	mark := strings.Join(had, ",")
	done := resourceMarked
	if controllerutil.AddFinalizer(p.resource, p.Release.finalizer()) {
		done = finalizerAdded
	} else if old, marked := before.Annotations[markAnnotation]; marked && old == mark {
		return nil
	}
	metav1.SetMetaDataAnnotation(&p.resource.ObjectMeta, markAnnotation, mark)
	return p.patchResource(ctx, before, done)
}

// patchResource writes the changes that p.resource has over before. done names the write for the
// log and the metrics.
func (p *reconciliation) patchResource(ctx context.Context, before *v1alpha1.Keyspace, done step) error {
	err := p.API.Patch(ctx, p.resource, kube.MergeFromWithOptions(before, kube.MergeFromWithOptimisticLock{}))
	if err != nil {
		return fmt.Errorf("change the resource's finalizer or annotation: %w", err)
	}
	p.recordWrite(ctx, done, p.Release.finalizer())
	return nil
}

// hasHad reports whether anything shows that the resource has had the keyspace w: its mark, its
// status, its record or an old Secret.
func (p *reconciliation) hasHad(ctx context.Context, w want) (bool, error) {
	// hasMark is whether the annotation exists at all, and isMarked whether it lists the keyspace.
	_, hasMark := p.resource.Annotations[markAnnotation]
	switch c := p.record.claim(w.keyspace); {
	case p.isMarked(w.keyspace), !hasMark && p.wasReported(w.keyspace):
		return true, nil
	case p.record.UID == p.resource.UID:
		// The record belongs to this very resource, so it is reliable. A claim has a Group once the
		// resource has been given the keyspace.
		return c != nil && c.Group != 0, nil
	// A finalizer without a mark comes from version 0.4, and the empty status shows a restore.
	// Assume that the resource has had the keyspace.
	case !hasMark &&
		p.resource.Status.Cluster == "" &&
		controllerutil.ContainsFinalizer(p.resource, p.Release.finalizer()):
		return true, nil
	case w.shard != "" || p.record.Deleted:
		// The only evidence left is a Secret that an earlier resource of this name has left behind.
		// It says nothing about a shard. Nor does it count if the controller has seen that resource
		// being deleted.
		return false, nil
	}
	return p.hasOldSecret(ctx)
}

func (p *reconciliation) isMarked(keyspace string) bool {
	return slices.Contains(strings.Split(p.resource.Annotations[markAnnotation], ","), keyspace)
}

// wasReported reports whether the status names a keyspace. That stands in for a mark that version
// 0.4 has not written, or that `kubectl replace` has dropped.
func (p *reconciliation) wasReported(keyspace string) bool {
	status := &p.resource.Status
	return status.Keyspace == keyspace ||
		slices.ContainsFunc(status.Shards, func(s v1alpha1.ShardStatus) bool {
			return s.Keyspace == keyspace
		})
}

// hasOldSecret reports whether one of the Secrets that the spec names exists, and was written for a
// resource of this name. A GitOps tool creates a resource again from its manifest, without the
// mark, while the Secret stays or is restored.
func (p *reconciliation) hasOldSecret(ctx context.Context) (bool, error) {
	for _, name := range p.secretNames() {
		if s, err := p.readSecret(ctx, name); err != nil || p.owns(s) {
			return err == nil, err
		}
	}
	return false, nil
}

// secretNames returns the names of the Secrets that the spec asks for, as far as the spec is valid.
func (p *reconciliation) secretNames() (names []string) {
	layouts, _ := layoutsOf(p.resource)
	for _, l := range layouts {
		names = append(names, l.name)
	}
	return names
}

// isStranger reports whether an earlier resource of this name still has access to its keyspace, and
// nothing shows that the present resource belongs to the same tenant. The tenant may be the same,
// so the earlier access is not revoked. But the resource may also belong to another team, so it
// gets no keyspace that the earlier certificates open.
func (p *reconciliation) isStranger() bool {
	_, main := p.record.given()
	// main is the record's claim on the main keyspace, or nil if no resource has access to one.
	if main == nil || p.record.UID == p.resource.UID {
		return false
	}
	// The first wanted keyspace is the main one. A resource that asks for another one is a
	// stranger.
	if main.Keyspace != p.wanted()[0].keyspace {
		return true
	}
	// The mark shows that the tenant is the same. The operator can also vouch for that, by setting
	// reclaim in the limits of the namespace.
	return !p.isMarked(main.Keyspace) && !p.namespaceLimits().reclaim
}

func (p *reconciliation) refuseStranger() error {
	_, main := p.record.given()
	if _, exists := p.state.Keyspaces[main.Keyspace]; !exists {
		return refuseMissing(main.Keyspace)
	}
	return refuse(
		reasonKeyspaceTaken,
		"an earlier resource of this name was not seen being deleted, and its certificates still open keyspace %s. "+
			"To keep them, restore that resource's Secret, or have the operator set `reclaim` in the limits of this namespace. "+
			"To revoke them and keep the data, delete this resource and create it again",
		main.Keyspace,
	)
}
