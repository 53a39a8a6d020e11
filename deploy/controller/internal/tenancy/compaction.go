package tenancy

import (
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"flotilla/deploy/controller/internal/v1alpha1"
)

// getsDefaultRetention reports whether the keyspace of c, if it has no retention, gets the default
// of the Helm release. A retention is the setting compaction, which says how much history the
// cluster keeps. Without one, only the keyspace's clients compact. A claim records that a resource
// owns a keyspace.
//
// A keyspace that the controller has created always gets the default. An adopted keyspace is one
// that existed before its resource. Its clients may rely on its history, which cannot be brought
// back. So it gets the default only if it is for Kamaji, whose API servers need little history and
// compact only on an exclusive DataStore. Even then it gets it only at the moment of adoption, so
// that an upgrade of the controller discards nothing.
func (p *reconciliation) getsDefaultRetention(c *claim) bool {
	forKamaji := slices.ContainsFunc(p.resource.Spec.Secrets, func(s v1alpha1.Secret) bool {
		return s.Format == v1alpha1.FormatKamaji
	})
	// c.Group, the id of the keyspace's Raft group, is filled in only once the adoption has
	// taken effect.
	beingAdopted := c.Group == 0
	return !c.Adopted || (beingAdopted && forKamaji)
}

// describeCompaction sets the status condition Compaction to false while a keyspace lacks its
// retention, and removes the condition otherwise. A change of the condition also causes a
// warning event.
func (p *reconciliation) describeCompaction(status *v1alpha1.Status) {
	if !p.lacksRetention {
		meta.RemoveStatusCondition(&status.Conditions, conditionCompaction)
		return
	}
	c := metav1.Condition{
		Type:               conditionCompaction,
		Status:             metav1.ConditionFalse,
		ObservedGeneration: p.resource.Generation,
		Reason:             "NoRetention",
		Message: fmt.Sprintf(
			"the adopted keyspace has no retention, so its history fills the quota unless its clients compact it, "+
				"which Kamaji's do not: set spec.settings.compaction to %s, or to off to leave it to the clients",
			p.Compaction,
		),
	}
	if meta.SetStatusCondition(&status.Conditions, c) {
		p.event(corev1.EventTypeWarning, c.Reason, "%s", c.Message)
	}
}
