package tenancy

import (
	"context"
	"errors"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	kube "sigs.k8s.io/controller-runtime/pkg/client"

	"flotilla/deploy/controller/internal/v1alpha1"
	"flotilla/internal/util/textutil"
)

// The types of the conditions in the status of a Keyspace resource.
const (
	conditionReady      = "Ready"
	conditionCompaction = "Compaction"
)

// The reasons that the condition Ready can have. Package serving defines further ones, for a
// keyspace that does not serve. docs/reference/keyspace-resource.md says what to do about each.
const (
	reasonAvailable         = "Available"
	reasonInvalid           = "InvalidSpec"
	reasonLimitExceeded     = "LimitExceeded"
	reasonQuotaBelowSize    = "QuotaBelowSize"
	reasonNotAllowed        = "NotAllowed"
	reasonKeyspaceTaken     = "KeyspaceTaken"
	reasonKeyspaceMissing   = "KeyspaceMissing"
	reasonSecretTaken       = "SecretTaken"
	reasonSecretUnusable    = "SecretUnusable"
	reasonServiceMissing    = "ServiceMissing"
	reasonServerCertificate = "ServerCertificate"
	reasonUnreachable       = "ClusterUnreachable"
	reasonRetrying          = "Retrying"
)

// refusal is an error that gives a known reason why a resource is not ready. reason and message go
// into the condition Ready.
type refusal struct {
	reason, message string
	// cause is the failed write behind the refusal, if there is one. A refusal with a cause is
	// retried after the same short delay as any other failed write.
	cause error
}

func (r *refusal) Error() string { return r.message }
func (r *refusal) Unwrap() error { return r.cause }

func refuse(reason, format string, args ...any) error {
	return &refusal{reason: reason, message: fmt.Sprintf(format, args...)}
}

// lockedOutBy returns the refusal for a failed write to the Kubernetes API. It is used for objects
// without which clients cannot connect.
func lockedOutBy(reason string, cause error) error {
	const advice = "; remove what refuses this write, such as a ResourceQuota, and the controller tries again"
	return &refusal{reason: reason, message: cause.Error() + advice, cause: cause}
}

var errUnreachable = refuse(reasonUnreachable,
	"the controller cannot reach flotilla, or group 0 has no quorum; the keyspace may still serve: see the controller's log and `flotilla status`")

// writeStatus writes the status of a Keyspace resource, if it has changed. It is the last step of a
// reconcile, and outcome is the error that the reconcile ended with, or nil.
//
// The status has two parts. The condition Ready follows from outcome alone (readyCondition). The
// rest describes the keyspaces that the resource owns (describe). A resource owns one main
// keyspace, and one further keyspace for each of its shards. The controller notes each of them as a
// claim in p.record, a Secret that it keeps for the resource.
func (p *reconciliation) writeStatus(ctx context.Context, outcome error) error {
	before := p.resource.DeepCopy()
	status := &p.resource.Status
	status.ObservedGeneration = p.resource.Generation
	status.Cluster = p.Release.String()
	ready := readyCondition(outcome)
	ready.ObservedGeneration = p.resource.Generation
	changed := meta.SetStatusCondition(&status.Conditions, ready)
	// p.state is what flotilla has reported about its keyspaces. It is nil if the reconcile ended
	// before it was read.
	if p.state != nil {
		p.describe(status)
	}

	// Update the controller's metrics, even if the status is unchanged.
	p.gauges.set(p.resource)
	if equality.Semantic.DeepEqual(before.Status, *status) {
		return nil
	}

	// The optimistic lock makes the patch fail if the resource has changed since it was read.
	// Without it, this status could be written to a resource that was created again under the
	// same name.
	err := p.API.Status().Patch(ctx, p.resource, kube.MergeFromWithOptions(before, kube.MergeFromWithOptimisticLock{}))
	if err != nil {
		return kube.IgnoreNotFound(fmt.Errorf("write the status: %w", err))
	}

	p.logWrite(ctx, statusWritten, ready.Reason)
	if changed && outcome != nil {
		p.event(corev1.EventTypeWarning, ready.Reason, "%s", ready.Message)
	}
	return nil
}

// readyCondition returns the condition Ready for the outcome of a reconcile. It is False for a
// refusal. It is Unknown after any other error, and if flotilla is unreachable, since the keyspace
// may still serve.
func readyCondition(outcome error) metav1.Condition {
	if outcome == nil {
		return metav1.Condition{
			Type:    conditionReady,
			Status:  metav1.ConditionTrue,
			Reason:  reasonAvailable,
			Message: "the keyspace and its Secrets are as declared",
		}
	}

	c := metav1.Condition{
		Type:    conditionReady,
		Status:  metav1.ConditionUnknown,
		Reason:  reasonRetrying,
		Message: printable(outcome.Error()),
	}
	if r, refused := errors.AsType[*refusal](outcome); refused {
		c.Reason = r.reason
		if r.reason != reasonUnreachable {
			c.Status = metav1.ConditionFalse
		}
	}
	return c
}

// describe fills in all of the status but the condition Ready. If no replica of a keyspace has
// answered, the status keeps the size and quota that it showed before.
func (p *reconciliation) describe(status *v1alpha1.Status) {
	// Remember the previous status of the main keyspace and of each shard, by keyspace name.
	last := map[string]v1alpha1.KeyspaceStatus{status.Keyspace: status.KeyspaceStatus}
	for _, s := range status.Shards {
		last[s.Keyspace] = s.KeyspaceStatus
	}

	// Clear the status, and fill it in again from the keyspaces that the resource claims. The main
	// keyspace's name stays in any case, because the operator needs it to restore a missing
	// keyspace.
	status.KeyspaceStatus = v1alpha1.KeyspaceStatus{Keyspace: status.Keyspace}
	status.Shards = nil
	for _, c := range p.record.active() {
		s := last[c.Keyspace]
		s.Keyspace = c.Keyspace
		s.Address = p.addressOf(c)
		s.Endpoint = "https://" + s.Address
		// Size and quota come from a replica. The quota is 0 only if none has answered.
		actual := p.state.Keyspaces[c.Keyspace]
		if replicaAnswered := actual.Quota > 0; replicaAnswered {
			s.Size = roundedQuantity(actual.Size)
			s.Quota = p.shownQuota(c.Keyspace, actual.Quota)
		}
		// The claim without a shard is that of the main keyspace.
		if c.Shard == "" {
			status.KeyspaceStatus = s
		} else {
			status.Shards = append(status.Shards, v1alpha1.ShardStatus{Name: c.Shard, KeyspaceStatus: s})
		}
	}

	// Show the earliest expiry among the client certificates in the resource's Secrets.
	for i, c := range p.certificates {
		if i == 0 || c.NotAfter.Before(status.CertificateExpiry.Time) {
			status.CertificateExpiry = metav1.NewTime(c.NotAfter)
		}
	}
	p.describeCompaction(status)
}

// shownQuota formats a quota for the status. It uses binary units (8Gi), because scripts rely on
// that form. It uses decimal units (8G) only if the resource's spec, which p.wanted lists by
// keyspace, has this same quota in decimal units.
func (p *reconciliation) shownQuota(keyspace string, bytes int64) string {
	format := resource.BinarySI
	for _, w := range p.wanted() {
		size, _ := textutil.ParseSize(w.quota)
		hasDecimalSuffix := strings.TrimRight(w.quota, "kMGT") != w.quota
		if w.keyspace == keyspace && size == bytes && hasDecimalSuffix {
			format = resource.DecimalSI
		}
	}
	return resource.NewQuantity(bytes, format).String()
}

// event records a Kubernetes Event on the resource. kind is Normal or Warning.
func (p *reconciliation) event(kind, reason, format string, args ...any) {
	p.Events.Eventf(p.resource, nil, kind, reason, "Reconcile", "%s", printable(fmt.Sprintf(format, args...)))
}

// printable makes a message fit for a status or an Event: one line, with special characters
// escaped, and at most maxMessageBytes long. Messages may quote the spec, and so can contain
// anything.
func printable(message string) string {
	text := textutil.AppendEscaped(nil, []byte(strings.ReplaceAll(message, "\n", "; ")), "")
	return strings.ToValidUTF8(string(text[:min(len(text), maxMessageBytes)]), "")
}

// quantity formats a size exactly, in binary units (8Gi) or decimal ones (8G), whichever gives the
// shorter text.
func quantity(bytes int64) string {
	binary := resource.NewQuantity(bytes, resource.BinarySI).String()
	decimal := resource.NewQuantity(bytes, resource.DecimalSI).String()
	if len(decimal) < len(binary) {
		return decimal
	}
	return binary
}

// roundedQuantity formats a size, rounded up to whole Ki, Mi, Gi and so on, so that small changes
// of size cause no status update. It takes the smallest unit in which the number is below 10,240.
// For example, 20.3 MiB becomes 21Mi.
func roundedQuantity(bytes int64) string {
	const maxUnits = 10 * 1024
	unit := int64(1024)
	for bytes >= maxUnits*unit {
		unit *= 1024
	}
	roundedUp := (bytes + unit - 1) / unit * unit
	return resource.NewQuantity(roundedUp, resource.BinarySI).String()
}
