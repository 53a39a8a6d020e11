package tenancy

import (
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"flotilla/deploy/controller/internal/v1alpha1"
)

// getsDefaultRetention reports whether a keyspace that has no retention of history gets the
// release's default. A keyspace that the controller has created always does.
//
// An adopted keyspace is one that existed before its resource. Its clients may rely on its history,
// which cannot be brought back. It gets the default only for Kamaji, whose API servers need little
// history and never compact, and only at the moment of adoption. An upgrade of the controller
// therefore discards nothing.
func (p *reconciliation) getsDefaultRetention(c *claim) bool {
	forKamaji := slices.ContainsFunc(p.resource.Spec.Secrets, func(s v1alpha1.Secret) bool {
		return s.Format == v1alpha1.FormatKamaji
	})
	// The claim gets the keyspace's Raft group only once the adoption has taken effect.
	beingAdopted := c.Group == 0
	return !c.Adopted || (beingAdopted && forKamaji)
}

// describeCompaction sets the condition Compaction while a keyspace lacks its retention.
func (p *reconciliation) describeCompaction(status *v1alpha1.Status) {
	c := metav1.Condition{
		Type:               conditionCompaction,
		Status:             metav1.ConditionFalse,
		ObservedGeneration: p.resource.Generation,
	}
	switch {
	case p.compactionWaits:
		c.Reason = "UpgradeNotFinalized"
		c.Message = "the setting compaction takes effect when the operator finalizes the upgrade with the chart's value upgradeLevel"
	case p.lacksRetention:
		c.Reason = "NoRetention"
		c.Message = fmt.Sprintf(
			"the adopted keyspace has no retention, so its history fills the quota unless its clients compact it, "+
				"which Kamaji's do not: set spec.settings.compaction to %s, or to off to leave it to the clients",
			p.Compaction,
		)
	default:
		meta.RemoveStatusCondition(&status.Conditions, conditionCompaction)
		return
	}
	if meta.SetStatusCondition(&status.Conditions, c) {
		p.event(corev1.EventTypeWarning, c.Reason, "%s", c.Message)
	}
}
