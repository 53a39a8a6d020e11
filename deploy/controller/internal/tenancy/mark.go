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

// A resource's "mark" is an annotation that lists the keyspaces it has had. A resource that is
// restored from a backup has a new UID and no status, and the controller's record of what it owns
// may come back later. Until then, only the mark says that the resource has had data, and must not
// get an empty keyspace. A tenant can forge the mark, but gains nothing: any resource of this name
// may have the record's data.

// syncMark adds the finalizer, and marks the resource with those keyspaces of its spec that it is
// known to have had. The first write sets both, even if the mark is empty. So a finalizer without a
// mark was written by version 0.4.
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
		// The record is this very resource's. A claim has a group once its keyspace was handed out.
		return c != nil && c.Group != 0, nil
	case !hasMark &&
		p.resource.Status.Cluster == "" &&
		controllerutil.ContainsFinalizer(p.resource, p.Release.finalizer()):
		return true, nil // it comes from a backup that was made under version 0.4
	case w.shard != "" || p.record.Deleted:
		// An old Secret says nothing about a shard, or after the earlier resource was deleted.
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

// hasOldSecret reports whether a Secret of the spec was written for a resource of this name. GitOps
// creates a resource again without its mark, while the Secret stays or is restored.
func (p *reconciliation) hasOldSecret(ctx context.Context) (bool, error) {
	for _, name := range p.secretNames() {
		if s, err := p.readSecret(ctx, name); err != nil || p.owns(s) {
			return err == nil, err
		}
	}
	return false, nil
}

// secretNames returns the Secrets of the spec, as far as it is valid.
func (p *reconciliation) secretNames() (names []string) {
	layouts, _ := layoutsOf(p.resource)
	for _, l := range layouts {
		names = append(names, l.name)
	}
	return names
}

// isStranger reports whether an earlier resource of this name still has access, and nothing shows
// that the present resource is the same tenant. It may be the same, so the earlier access is not
// revoked. It may also be another team, so it gets no keyspace that the earlier certificates open.
func (p *reconciliation) isStranger() bool {
	_, main := p.record.given()
	if main == nil || p.record.UID == p.resource.UID {
		return false
	}
	// The first wanted keyspace is the main one. A resource that asks for another one is a
	// stranger.
	if main.Keyspace != p.wanted()[0].keyspace {
		return true
	}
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
