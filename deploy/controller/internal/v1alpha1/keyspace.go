// Package v1alpha1 has the Go types of the Keyspace resource. The schema, with a description of
// each field, is in deploy/helm/flotilla/files/keyspace-crd.yaml.
package v1alpha1

import (
	"encoding/json"
	"maps"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

// Group is the API group. It is also the prefix of the controller's labels and annotations.
const Group = "flotilla.dev"

// Kind identifies the resource.
var Kind = schema.GroupVersionKind{Group: Group, Version: "v1alpha1", Kind: "Keyspace"}

// AddToScheme registers the types.
func AddToScheme(s *runtime.Scheme) {
	s.AddKnownTypes(Kind.GroupVersion(), &Keyspace{}, &KeyspaceList{})
	metav1.AddToGroupVersion(s, Kind.GroupVersion())
}

// Keyspace is the Kubernetes resource by which a tenant asks for a keyspace, which is an etcd of
// its own within a flotilla cluster. The controller creates the keyspace and any additional ones
// (shards), writes client certificates into Secrets, and reports the result in Status.
type Keyspace struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitzero"`

	Spec   Spec   `json:"spec"`
	Status Status `json:"status,omitzero"`
}

// KeyspaceList is a list of Keyspaces.
type KeyspaceList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitzero"`

	Items []Keyspace `json:"items"`
}

// Spec is what a tenant asks for. Quota, Settings and Trust mean the same as in the file of
// `flotilla apply`. Trust lists further CAs whose client certificates the keyspace accepts.
//
// Cluster is NAMESPACE/NAME of the Helm release of flotilla to use, or empty for the default one.
// ExistingKeyspace names a keyspace to adopt instead of creating one. DeletionPolicy says what
// happens to the data when the resource is deleted. ForceQuota lets Quota go below the size of the
// main keyspace, which stops its writes. Each shard has its own.
type Spec struct {
	Cluster          string            `json:"cluster,omitempty"`
	ExistingKeyspace string            `json:"existingKeyspace,omitempty"`
	Quota            Scalar            `json:"quota,omitempty"`
	ForceQuota       bool              `json:"forceQuota,omitempty"`
	Settings         map[string]Scalar `json:"settings,omitempty"`
	Trust            []CA              `json:"trust,omitempty"`
	DeletionPolicy   string            `json:"deletionPolicy,omitempty"`
	Shards           []Shard           `json:"shards,omitempty"`
	Secrets          []Secret          `json:"secrets,omitempty"`
}

// PolicyDelete is the DeletionPolicy that deletes the data. Any other retains it.
const PolicyDelete = "Delete"

// CA is a certificate authority of the tenant.
type CA struct {
	PEM string `json:"pem"`
}

// Shard is an additional keyspace of the same resource. The resource's client certificates are
// valid for it too.
type Shard struct {
	Name       string `json:"name"`
	Quota      Scalar `json:"quota,omitempty"`
	ForceQuota bool   `json:"forceQuota,omitempty"`
}

// Secret asks for a client certificate, which the controller stores in a Kubernetes Secret. Keys
// renames the entries of that Secret, from the names that Format uses to the tenant's own.
type Secret struct {
	Name         string            `json:"name"`
	Format       string            `json:"format,omitempty"`
	Keys         map[string]string `json:"keys,omitempty"`
	ValidityDays int               `json:"validityDays,omitempty"`
}

// The formats of a Secret. Each lays the certificate out as one kind of consumer expects it.
const (
	FormatTLS        = "TLS"
	FormatHyperShift = "HyperShift"
	FormatClusterAPI = "ClusterAPI"
	FormatKamaji     = "Kamaji"
)

// Status is only a report. A tenant may be able to write it, so the controller never relies on it
// to decide what the tenant may use.
type Status struct {
	KeyspaceStatus `json:",inline"`

	ObservedGeneration int64              `json:"observedGeneration,omitempty"`
	Cluster            string             `json:"cluster,omitempty"`
	CertificateExpiry  metav1.Time        `json:"certificateExpiry,omitzero"`
	Shards             []ShardStatus      `json:"shards,omitempty"`
	Conditions         []metav1.Condition `json:"conditions,omitempty"`
}

// KeyspaceStatus describes the main keyspace or a shard. Keyspace is its name in flotilla. Endpoint
// is the URL for clients, and Address is that URL without its scheme.
type KeyspaceStatus struct {
	Keyspace string `json:"keyspace,omitempty"`
	Endpoint string `json:"endpoint,omitempty"`
	Address  string `json:"address,omitempty"`
	Size     string `json:"size,omitempty"`
	Quota    string `json:"quota,omitempty"`
}

// ShardStatus describes a shard.
type ShardStatus struct {
	KeyspaceStatus `json:",inline"`

	Name string `json:"name"`
}

// Scalar is text that may also be written as a number or a boolean.
type Scalar string

// UnmarshalJSON accepts every JSON value, so that a wrong value is reported in the status and does
// not make the whole resource unreadable. A value that is not a string is kept as its JSON text.
// The exceptions are true and false, which become "on" and "off", because kubectl turns those words
// into booleans if they are not quoted.
func (s *Scalar) UnmarshalJSON(value []byte) error {
	switch text := string(value); {
	case text == "true":
		*s = "on"
	case text == "false":
		*s = "off"
	case json.Unmarshal(value, (*string)(s)) != nil:
		*s = Scalar(text)
	}
	return nil
}

// DeepCopy returns a copy that shares nothing with k.
func (k *Keyspace) DeepCopy() *Keyspace {
	c := *k
	k.ObjectMeta.DeepCopyInto(&c.ObjectMeta)
	c.Spec.Settings = maps.Clone(k.Spec.Settings)
	c.Spec.Trust = slices.Clone(k.Spec.Trust)
	c.Spec.Shards = slices.Clone(k.Spec.Shards)
	c.Spec.Secrets = slices.Clone(k.Spec.Secrets)
	for i, s := range k.Spec.Secrets {
		c.Spec.Secrets[i].Keys = maps.Clone(s.Keys)
	}
	c.Status.Shards = slices.Clone(k.Status.Shards)
	c.Status.Conditions = slices.Clone(k.Status.Conditions)
	return &c
}

// DeepCopyObject implements runtime.Object.
func (k *Keyspace) DeepCopyObject() runtime.Object { return k.DeepCopy() }

// DeepCopyObject implements runtime.Object.
func (l *KeyspaceList) DeepCopyObject() runtime.Object {
	c := &KeyspaceList{TypeMeta: l.TypeMeta, ListMeta: *l.ListMeta.DeepCopy()}
	for i := range l.Items {
		c.Items = append(c.Items, *l.Items[i].DeepCopy())
	}
	return c
}
