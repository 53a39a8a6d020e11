package tenancy

import (
	"crypto/sha256"
	"encoding/base32"
	"strings"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/validation"

	"flotilla/deploy/controller/internal/v1alpha1"
)

const (
	// This file has the names of the things that the controller creates in Kubernetes and in
	// flotilla. A "resource" is a tenant's Keyspace resource. A "record" is the object in which the
	// controller notes what one resource owns. A "release" is one installation of flotilla's Helm
	// chart, and has one controller.
	//
	// releaseLabel is on every object that the controller writes, and identifies its release. The
	// controller watches only the Secrets that have it.
	releaseLabel = v1alpha1.Group + "/release"
	// recordLabel is only on records. Its value is the namespace of the record's resource.
	recordLabel = v1alpha1.Group + "/record-of"
	// resourceAnnotation is on an object that was written for a resource. Its value is that
	// resource's NAMESPACE/NAME.
	resourceAnnotation = v1alpha1.Group + "/resource"
	// markAnnotation is on resources. Its value lists the keyspaces that the resource has been
	// given, separated by commas.
	markAnnotation = v1alpha1.Group + "/keyspaces"
	// revokeAnnotation is set to "true" on a record by an operator who wants to end the access of a
	// resource that does not exist any more.
	revokeAnnotation = v1alpha1.Group + "/revoke"
	// finalizerSuffix ends the finalizer that a controller puts on the resources that it serves.
	// The finalizer begins with NAME.NAMESPACE of the release.
	finalizerSuffix = "." + v1alpha1.Group + "/keyspace"
)

// keyspaceName returns the name of a resource's main keyspace, or of its further keyspace shard, if
// that is not "". It has the form NAMESPACE-NAME-SHARD-HASH, and is also a valid name for a
// Service.
//
// The hash is needed because the readable part may be cut, and is ambiguous: the resources a-b/c
// and a/b-c both give a-b-c. If two hashes collide, the second resource's claim on the keyspace is
// refused.
func keyspaceName(resource types.NamespacedName, shard string) string {
	suffix := "-" + digest(resource.Namespace, resource.Name, shard)[:12]
	readable := strings.ReplaceAll(resource.Namespace+"-"+resource.Name+"-"+shard, ".", "-")
	// A Service's name must not begin with a digit.
	if readable[0] <= '9' {
		readable = "k" + readable
	}
	readable = readable[:min(len(readable), validation.DNS1035LabelMaxLength-len(suffix))]
	return strings.TrimRight(readable, "-") + suffix
}

// digest returns a 160-bit hash of parts, as lowercase letters and digits. No part may contain a
// slash, because that separates them.
func digest(parts ...string) string {
	sum := sha256.Sum256([]byte(strings.Join(parts, "/")))
	return strings.ToLower(base32.StdEncoding.EncodeToString(sum[:20]))
}

// Release names the Helm release that a controller belongs to.
type Release struct{ Namespace, Name string }

// String returns the value of spec.cluster that selects r.
func (r Release) String() string { return r.Namespace + "/" + r.Name }

// Labels returns the labels of every object that the controller writes.
func (r Release) Labels() map[string]string {
	return map[string]string{releaseLabel: r.Name + "-" + digest(r.Namespace, r.Name)[:12]}
}

func (r Release) finalizer() string { return r.Name + "." + r.Namespace + finalizerSuffix }

// recordKey returns the namespace and name of the record for a resource.
func (r Release) recordKey(resource types.NamespacedName) types.NamespacedName {
	return types.NamespacedName{
		Namespace: r.Namespace,
		Name:      r.Name + "-record-" + digest(resource.Namespace, resource.Name),
	}
}

// host returns the host name of a Service in the release's namespace.
func (r Release) host(service string) string { return service + "." + r.Namespace + ".svc" }
