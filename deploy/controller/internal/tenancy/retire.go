package tenancy

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/client-go/util/retry"
	kube "sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"
	"sigs.k8s.io/controller-runtime/pkg/log"

	"flotilla/client"
	"flotilla/deploy/controller/internal/v1alpha1"
	"flotilla/internal/admin/ops"
)

// This file ends a tenant's access to its keyspaces. The tenant asks for keyspaces with a Keyspace
// resource in Kubernetes, and its clients log in with certificates of a CA that the controller has
// made for that resource. To retire a keyspace is to end that access and keep the data.
//
// For example, when the tenant deletes the resource, finalize first notes the deletion in the
// resource's record (record.go), a Secret that outlives the resource. It then makes the keyspaces
// distrust the CA, marks the record's claims on them as retained, and removes the finalizer.
//
// The main functions call each other in this order:
//
//	finalize
//	  settleClaims
//	    followRestores   notes the groups of keyspaces that were restored
//	    deleteData       only if the resource asks for that
//	    retireAll        calls retire for each claim, which ends the access (revokeAccess)

// reportAbsence logs, and shows in a metric, that a resource is absent although its deletion was
// not seen. Its certificates then still work. p.resource is nil for an absent resource, and the
// record has a UID for as long as that resource has access.
func (p *reconciliation) reportAbsence(ctx context.Context) {
	rec := p.record
	keepsAccess := rec.UID != "" && !rec.Deleted && !rec.revokeRequested
	if p.resource != nil || !keepsAccess {
		p.gauges.absent.DeleteLabelValues(rec.Resource.Namespace, rec.Resource.Name)
		return
	}
	p.gauges.absent.WithLabelValues(rec.Resource.Namespace, rec.Resource.Name).Set(1)
	key := p.Release.recordKey(rec.Resource)
	log.FromContext(ctx).Info("the resource is absent and its deletion was not seen, so its certificates still work",
		"next",
		fmt.Sprintf("restore the resource, or run `kubectl -n %s annotate secret %s %s=true`",
			key.Namespace, key.Name, revokeAnnotation))
}

// finalize handles a resource that is being deleted or is absent. A deleted resource loses its
// access and then its finalizer. An absent one keeps its access unless the operator asks to revoke
// it, because it may be about to come back from a backup.
func (p *reconciliation) finalize(ctx context.Context) error {
	// Record the deletion first, so that the work is finished even if someone removes the
	// finalizer. finalize is called for an existing resource only if that is being deleted.
	if p.record.UID != "" && (p.resource != nil || p.record.revokeRequested) {
		p.record.Deleted = true
	}
	if err := p.saveRecord(ctx); err != nil {
		return err
	}
	if err := p.settleClaims(ctx); err != nil || p.resource == nil {
		return err
	}

	// Delete the Secrets that the spec names, besides the recorded ones. A Secret that was restored
	// from a backup has no owner, so Kubernetes would not delete it, and it may be in no record. If
	// it stayed, a later resource of the same name would be mistaken for this one.
	p.record.Secrets = p.secretNames()
	if err := p.deleteSecretsExcept(ctx, nil); err != nil {
		return err
	}

	before := p.resource.DeepCopy()
	if !controllerutil.RemoveFinalizer(p.resource, p.Release.finalizer()) {
		return nil
	}
	return kube.IgnoreNotFound(p.patchResource(ctx, before, finalizerRemoved))
}

// settleClaims deals with the keyspaces that the record claims, for a resource that is deleted or
// absent. It revokes access if a deletion was seen. It deletes data only if the resource asks for
// that and has the record's UID, so that another resource of the same name cannot delete the data.
func (p *reconciliation) settleClaims(ctx context.Context) error {
	if len(p.record.Claims) == 0 {
		return nil
	}
	if err := p.readState(ctx); err != nil {
		return err
	}
	if err := p.followRestores(ctx); err != nil {
		return err
	}
	// The resource is absent but was not deleted, so it keeps its access. maintainUnserved only
	// passes on revocations: if the operator has revoked the resource's CA at its main keyspace,
	// the resource's other keyspaces distrust that CA too.
	keepsAccess := p.record.UID != "" && !p.record.Deleted
	if keepsAccess {
		if err := p.loadCA(); err != nil {
			// loadCA fails only while a restore of the keyspace is unfinished. The controller polls
			// the cluster, and reconciles again when the restore has ended.
			return nil
		}
		return p.maintainUnserved(ctx)
	}

	if p.discardsData() && p.resource.UID == p.record.UID {
		if err := p.deleteData(ctx); err != nil {
			return err
		}
	}
	return p.retireAll(ctx)
}

// discardsData reports whether the resource is being deleted, and asks for its data to be
// deleted too.
func (p *reconciliation) discardsData() bool {
	return p.resource != nil &&
		p.resource.DeletionTimestamp != nil &&
		p.resource.Spec.DeletionPolicy == v1alpha1.PolicyDelete
}

// followRestores updates the claims after a restore, which replaces a keyspace by one with the same
// name and a new group. The new keyspace is recognized as the resource's own because it trusts the
// resource's CA. So its group must be stored before that CA is distrusted.
func (p *reconciliation) followRestores(ctx context.Context) error {
	if ca, err := p.record.parseCA(); err == nil {
		for _, c := range p.record.Claims {
			if c.Group != 0 && p.trusts(c, ca) {
				c.Group = p.state.Keyspaces[c.Keyspace].Group
			}
		}
	}
	return p.saveRecord(ctx)
}

// ownsKeyspace reports whether a keyspace exists, and the resource may end all access to it or
// delete it. The resource does not own a keyspace that is already retired. It owns an adopted
// keyspace, one that the controller has not created, only if that has the Raft group that the claim
// records. Otherwise the adoption did not take effect, or the operator has since created another
// keyspace of that name, perhaps for somebody else.
func (p *reconciliation) ownsKeyspace(c *claim) bool {
	actual, exists := p.state.Keyspaces[c.Keyspace]
	return exists && c.Phase != retained && (!c.Adopted || c.Group == actual.Group)
}

// deleteData deletes the resource's keyspaces. It revokes all access first, because revoking works
// even if a keyspace has no quorum, whereas deleting does not. It spares a keyspace whose group is
// not the one in the claim (c.Group, which is 0 if none is recorded): the record may come from a
// backup, and the keyspace may be a later one of the same name.
func (p *reconciliation) deleteData(ctx context.Context) error {
	toDelete := slices.DeleteFunc(slices.Clone(p.record.Claims), func(c *claim) bool {
		hasOtherGroup := c.Group != 0 && c.Group != p.state.Keyspaces[c.Keyspace].Group
		return !p.ownsKeyspace(c) || hasOtherGroup
	})
	for _, c := range toDelete {
		if err := p.revokeAccess(ctx, c); err != nil {
			return err
		}
	}
	for _, c := range toDelete {
		err := p.observed.client.DeleteKeyspace(ctx, c.Keyspace)
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			return err
		}
		p.logWrite(ctx, keyspaceDeleted, c.Keyspace)
	}
	return p.readState(ctx)
}

// retireAll ends the access of the resource that holds the record. It erases the resource's CA, and
// the fingerprints of its earlier CAs.
func (p *reconciliation) retireAll(ctx context.Context) error {
	if err := p.retireExcept(ctx, nil); err != nil {
		return err
	}
	if err := p.deleteSecretsExcept(ctx, nil); err != nil {
		return err
	}
	p.record.UID = ""
	p.record.CA = ""
	p.record.Earlier = nil
	p.record.Deleted = false
	p.dropDeleted()
	return p.saveRecord(ctx)
}

// retireExcept retires all keyspaces of the record but the given ones. It drops the claims that
// have no data to retain.
func (p *reconciliation) retireExcept(ctx context.Context, keep []string) error {
	for _, c := range slices.Clone(p.record.Claims) {
		if slices.Contains(keep, c.Keyspace) {
			continue
		}
		noData := p.leavesNothing(c)
		if err := p.retire(ctx, c); err != nil {
			return err
		}
		if noData {
			p.record.Claims = slices.DeleteFunc(p.record.Claims, func(other *claim) bool {
				return other == c
			})
		}
	}
	return nil
}

// leavesNothing reports whether a claim has no data to retain. That is so if its keyspace does not
// exist, and one of these holds:
//   - The keyspace was never created.
//   - The resource's spec names the keyspace (p.wanted), and asks for its data to be deleted.
func (p *reconciliation) leavesNothing(c *claim) bool {
	_, exists := p.state.Keyspaces[c.Keyspace]
	named := slices.ContainsFunc(p.wanted(), func(w wantedKeyspace) bool { return w.keyspace == c.Keyspace })
	neverCreated := c.Phase == pending && c.Group == 0
	return !exists && (neverCreated || (named && p.discardsData()))
}

// retire ends the resource's access to one keyspace, and keeps the claim on its data as "retained".
func (p *reconciliation) retire(ctx context.Context, c *claim) error {
	// The keyspace is already retired. Distrust the resource's CAs again, because a restore of the
	// cluster may have brought one back. CAs that the operator has added stay.
	if c.Phase == retained {
		return p.changeTrust(ctx, c, p.record.controllerAdded)
	}
	if p.ownsKeyspace(c) {
		if err := p.revokeAccess(ctx, c); err != nil {
			return err
		}
	} else {
		// The keyspace is missing, or the resource does not own it. Distrust only the CAs that the
		// controller has added, so that the keyspace's other clients keep their access.
		if err := p.changeTrust(ctx, c, p.record.controllerAdded); err != nil {
			return err
		}
	}
	if err := p.deleteService(ctx, c); err != nil {
		return err
	}
	c.Phase, c.Group = retained, 0
	return p.readState(ctx)
}

// dropDeleted gives up the claims on retained keyspaces that the cluster reports as deleted. It
// keeps the claim on a keyspace that is only missing, as after the cluster has started on empty
// volumes, because such a keyspace may yet be restored.
func (p *reconciliation) dropDeleted() {
	p.record.Claims = slices.DeleteFunc(p.record.Claims, func(c *claim) bool {
		return c.Phase == retained && slices.Contains(p.state.Deleted, c.Keyspace)
	})
}

// revokeAccess ends all access to a keyspace, by certificates and otherwise.
func (p *reconciliation) revokeAccess(ctx context.Context, c *claim) error {
	if err := p.revokeCertificates(ctx, c); err != nil {
		return err
	}
	return p.lockOutPasswords(ctx, c)
}

// revokeCertificates ends all access to a keyspace by certificates. It makes the keyspace distrust
// every CA that was added to it.
//
// The clients of an adopted keyspace may also have certificates of the cluster's own CA. Those can
// be ended only by an entry in the cluster's list of revocations, so an adopted keyspace gets one.
// A tenant cannot fill that list, because the operator chooses which keyspaces can be adopted.
func (p *reconciliation) revokeCertificates(ctx context.Context, c *claim) error {
	err := p.observed.client.DistrustAuthorities(ctx, c.Keyspace)
	if err == nil && c.Adopted {
		_, err = ops.RepeatRevocation.Call(ctx, p.observed.client, ops.RevocationUpToNow(c.Keyspace))
	}
	if err == nil {
		p.logWrite(ctx, accessRevoked, c.Keyspace)
	}
	return err
}

// lockOutPasswords suspends a keyspace that clients may reach without a certificate. Other
// keyspaces are not suspended, because `flotilla status` warns of each one that is.
func (p *reconciliation) lockOutPasswords(ctx context.Context, c *claim) error {
	if p.state.Keyspaces[c.Keyspace].Suspended {
		return nil
	}
	entry, err := ops.ShowAccess.Call(ctx, p.observed.client, ops.KeyspaceRequest{Keyspace: c.Keyspace})
	// If logins with a password are off (AuthOff) and the keyspace is not open to all, only a
	// certificate gives access, and no suspension is needed.
	if err != nil || (entry.AuthOff && !entry.Open) {
		return err
	}
	// Record the suspension before making it, so that it is known to be the controller's.
	c.Suspended = true
	if err := p.saveRecord(ctx); err != nil {
		return err
	}
	if err := p.observed.client.SetKeyspaceSuspended(ctx, c.Keyspace, true); err != nil {
		return err
	}
	p.logWrite(ctx, accessRevoked, c.Keyspace)
	return nil
}

// RemoveFinalizers lets the resources of an uninstalled release be deleted. It changes no keyspace,
// record or Secret, so a controller that is installed later carries on with them. An empty
// namespace stands for all.
func RemoveFinalizers(ctx context.Context, api kube.Client, release Release, namespace string) error {
	return retry.RetryOnConflict(retry.DefaultRetry, func() error {
		var list v1alpha1.KeyspaceList
		if err := api.List(ctx, &list, kube.InNamespace(namespace)); meta.IsNoMatchError(err) {
			// The installation failed before it made the CustomResourceDefinition, or that has been
			// deleted.
			return nil
		} else if err != nil {
			return fmt.Errorf("list the Keyspace resources: %w", err)
		}

		for _, k := range list.Items {
			patch := kube.MergeFromWithOptions(k.DeepCopy(), kube.MergeFromWithOptimisticLock{})
			if !controllerutil.RemoveFinalizer(&k, release.finalizer()) {
				continue
			}
			if err := api.Patch(ctx, &k, patch); kube.IgnoreNotFound(err) != nil {
				return fmt.Errorf("remove the finalizer of %s/%s: %w", k.Namespace, k.Name, err)
			}
		}
		return nil
	})
}
