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

// This file recognizes a Keyspace resource after Kubernetes was restored from a backup. Its methods
// are steps of a reconciliation p, one pass of the controller over the resource p.resource.
//
// The controller stores what a resource owns in a record (p.record), which it finds by the
// resource's name. The record has the resource's UID, and an entry, called a claim, for each of its
// keyspaces. A restored resource has a new UID and no status, and its record may be restored later
// than the resource. In between, the resource looks new. It must not get a new, empty keyspace in
// place of its data.
//
// So the controller writes a "mark" on the resource: an annotation that lists the keyspaces that
// the resource has had. The mark is restored together with the resource. It guards against
// accidents, and proves nothing: whoever may write a resource of this name can forge the mark, pass
// isStranger, and get the keyspaces that the record lists. Only Kubernetes' permissions on the
// namespace prevent that.
//
// A resource's spec asks for one main keyspace, and perhaps for further ones, called shards.
// p.wanted returns them all. The controller writes the credentials for them into Secrets.

// syncMark updates the resource's mark, so that it lists those keyspaces of the spec that the
// resource is known to have had. It also adds the controller's finalizer, which makes Kubernetes
// wait for the controller before it deletes the resource. The first write sets both, even if the
// list is empty. So a resource that has the finalizer and no mark comes from version 0.4, which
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

// patchResource sends the differences between before and p.resource to Kubernetes. It fails if the
// resource has changed there meanwhile. done names the write for the log and the metrics.
func (p *reconciliation) patchResource(ctx context.Context, before *v1alpha1.Keyspace, done step) error {
	err := p.API.Patch(ctx, p.resource, kube.MergeFromWithOptions(before, kube.MergeFromWithOptimisticLock{}))
	if err != nil {
		return fmt.Errorf("change the resource's finalizer or annotation: %w", err)
	}
	p.logWrite(ctx, done, p.Release.finalizer())
	return nil
}

// hasHad reports whether anything shows that the resource has had the keyspace w: its mark, its
// status, its record or an old Secret.
//
// The mark answers in the usual case, and after a restore of a marked resource.
func (p *reconciliation) hasHad(ctx context.Context, w wantedKeyspace) (bool, error) {
	if p.isMarked(w.keyspace) {
		return true, nil
	}
	// The status stands in for a mark that version 0.4 did not write, or that `kubectl replace` has
	// dropped.
	_, hasMark := p.resource.Annotations[markAnnotation]
	if !hasMark && p.wasReported(w.keyspace) {
		return true, nil
	}

	// A record that belongs to this very resource is reliable. It answers for a keyspace that is
	// not marked yet, such as one that was just created. A claim has a Group once the resource has
	// been given the keyspace.
	if p.record.UID == p.resource.UID {
		c := p.record.claim(w.keyspace)
		return c != nil && c.Group != 0, nil
	}

	// From here on, the resource is new, restored or created again, or its record is lost.
	//
	// A finalizer without a mark shows that version 0.4 has handled the resource, and an empty
	// status shows that the resource was restored since. It is assumed to have had the keyspace.
	handledByOldVersion := !hasMark && controllerutil.ContainsFinalizer(p.resource, p.Release.finalizer())
	restored := p.resource.Status.Cluster == ""
	if handledByOldVersion && restored {
		return true, nil
	}

	// The only evidence left is a Secret that an earlier resource of this name has left behind, as
	// when a GitOps tool creates the resource again. It says nothing about a shard. Nor does it
	// count if the controller has seen that resource being deleted.
	if w.shard != "" || p.record.Deleted {
		return false, nil
	}
	return p.hasOldSecret(ctx)
}

// isMarked reports whether the resource's mark lists the keyspace.
func (p *reconciliation) isMarked(keyspace string) bool {
	return slices.Contains(strings.Split(p.resource.Annotations[markAnnotation], ","), keyspace)
}

// wasReported reports whether the resource's status names the keyspace. The status is used in place
// of a missing mark, which version 0.4 did not write and which `kubectl replace` drops.
func (p *reconciliation) wasReported(keyspace string) bool {
	status := &p.resource.Status
	return status.Keyspace == keyspace ||
		slices.ContainsFunc(status.Shards, func(s v1alpha1.ShardStatus) bool {
			return s.Keyspace == keyspace
		})
}

// hasOldSecret reports whether one of the Secrets that the spec names exists, and was written for a
// resource of this name. That is the only evidence if a GitOps tool has created the resource again
// from its manifest, which has no mark, while the Secret has stayed or was restored.
func (p *reconciliation) hasOldSecret(ctx context.Context) (bool, error) {
	for _, name := range p.secretNames() {
		s, err := p.readSecret(ctx, name)
		if err != nil {
			return false, err
		}
		if p.owns(s) {
			return true, nil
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
// nothing shows that the present resource belongs to the same tenant. The controller then does
// neither of two things. It does not revoke the earlier access, because the tenant may be the same
// after all. And it does not give the resource a keyspace that the earlier certificates can access,
// because the resource may belong to another team.
func (p *reconciliation) isStranger() bool {
	_, main := p.record.grantedClaims()
	// main is the record's claim on the main keyspace, or nil if no resource has access to one.
	if main == nil || p.record.UID == p.resource.UID {
		return false
	}
	// p.wanted()[0] is the main keyspace that the present resource asks for. A restored resource
	// would ask for the one in the record. This one does not continue the earlier resource, so
	// neither a mark nor reclaim lets it take over that resource's record.
	if main.Keyspace != p.wanted()[0].keyspace {
		return true
	}
	// The mark is taken as a sign that the tenant is the same, although it can be forged. The
	// operator can also vouch for the tenant, by setting reclaim in the limits of the namespace.
	return !p.isMarked(main.Keyspace) && !p.namespaceLimits().reclaim
}

// refuseStranger returns the error for a resource for which isStranger is true. The error says what
// its owner can do, or that the earlier resource's keyspace does not exist.
func (p *reconciliation) refuseStranger() error {
	_, main := p.record.grantedClaims()
	if _, exists := p.state.Keyspaces[main.Keyspace]; !exists {
		return refuseMissing(main.Keyspace)
	}
	return refuse(
		reasonKeyspaceTaken,
		"an earlier resource of this name disappeared without the controller seeing its deletion, "+
			"and its certificates still open keyspace %s. To keep them, restore that resource's Secret, "+
			"or have the operator set `reclaim` in the limits of this namespace. To revoke them and retain the "+
			"data, delete this resource",
		main.Keyspace,
	)
}
