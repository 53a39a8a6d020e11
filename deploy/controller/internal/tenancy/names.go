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
	// releaseLabel is on every object that the controller writes. It selects the Secrets that are
	// watched.
	releaseLabel = v1alpha1.Group + "/release"
	// recordLabel is on records only, and has the namespace of the resource.
	recordLabel = v1alpha1.Group + "/record-of"
	// resourceAnnotation has NAMESPACE/NAME of the resource that an object was written for.
	resourceAnnotation = v1alpha1.Group + "/resource"
	// markAnnotation is on resources, and has the keyspaces that one was given, separated
	// by commas.
	markAnnotation = v1alpha1.Group + "/keyspaces"
	// revokeAnnotation is "true" on a record if the operator wants to end the access of a resource
	// that is absent.
	revokeAnnotation = v1alpha1.Group + "/revoke"
	// finalizerSuffix follows NAME.NAMESPACE of the release that has taken a resource.
	finalizerSuffix = "." + v1alpha1.Group + "/keyspace"
)

// keyspaceName returns the name of a resource's keyspace, or of a shard. It is also a valid name
// for a Service. The readable part is ambiguous (a-b/c and a/b-c) and may be cut, so a hash
// follows. The record store refuses a collision of hashes.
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

// digest returns 160 bits of a hash as letters and digits. No part may contain a slash.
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

func (r Release) recordKey(resource types.NamespacedName) types.NamespacedName {
	return types.NamespacedName{
		Namespace: r.Namespace,
		Name:      r.Name + "-record-" + digest(resource.Namespace, resource.Name),
	}
}

// host returns the host name of a Service in the release's namespace.
func (r Release) host(service string) string { return service + "." + r.Namespace + ".svc" }
