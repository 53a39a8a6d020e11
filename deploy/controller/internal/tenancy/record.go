package tenancy

import (
	"crypto/x509"
	"slices"

	"k8s.io/apimachinery/pkg/types"

	"flotilla/internal/tenant/certauth"
	"flotilla/raft/wire"
)

// recordFormat is the version of a record's JSON. A controller refuses any other.
const recordFormat = 1

// record is what one resource name owns: its keyspaces, its CA and its Secrets. It is stored as
// JSON in a Secret in the controller's namespace, where the tenant cannot change it. It outlives
// the resource for as long as data is retained.
type record struct {
	Format   int                  `json:"format"`
	Resource types.NamespacedName `json:"resource"`
	// UID is that of the resource that holds the claims. It is empty once its access is revoked.
	UID    types.UID `json:"uid,omitempty"`
	Claims []*claim  `json:"claims"`
	// CA has the certificate and key of the resource's CA, in PEM. The key is erased once the main
	// keyspace distrusts it.
	CA string `json:"ca,omitempty"`
	// RevokedAt is the time of the last `cert revoke keyspace:NAME` before the CA was made. A later
	// one replaces the CA. Both times come from flotilla, so the controller's clock does
	// not matter.
	RevokedAt uint64 `json:"revokedAt,omitempty"`
	// Secrets has the names of the Secrets, and Trust the fingerprints of the tenant's CAs, that
	// the controller has set up. They must be removed when the spec drops them.
	Secrets []string `json:"secrets,omitempty"`
	Trust   []string `json:"trust,omitempty"`
	// Deleted says that the resource's deletion was seen, and that its access is yet to be revoked.
	// So the revocation is finished even if someone removes the finalizer.
	Deleted bool `json:"deleted,omitempty"`
	// Earlier has the fingerprints of the CAs that the keyspace trusted when the record was lost or
	// out of date. Their keys are gone, but clients still have their certificates. They stay
	// trusted until CA is replaced.
	Earlier []string `json:"earlier,omitempty"`

	// revoke says that the Secret has revokeAnnotation. The next write removes it.
	revoke bool
	// stored and version are the JSON and the resourceVersion at the API server. They are empty for
	// a new record.
	stored, version string
}

// claim is the ownership of one keyspace.
type claim struct {
	Keyspace string `json:"keyspace"`
	// Shard is empty for the main keyspace.
	Shard string `json:"shard,omitempty"`
	Phase phase  `json:"phase"`
	// Group is the Raft group that the resource was last given under this name. It is 0 before
	// that, and once the claim is retained. It distinguishes a lost keyspace from one that is yet
	// to be created, and an adopted keyspace from a later one of the same name.
	Group wire.GroupID `json:"group,omitempty"`
	// Bytes is the larger of quota and size. During a change, Bytes and Replicas are the larger of
	// the old and new values.
	Bytes    int64 `json:"bytes"`
	Replicas int64 `json:"replicas"`
	// Settings names the settings that the spec has set. They must be reset when the spec
	// drops them.
	Settings []string `json:"settings,omitempty"`
	// Adopted says that the controller did not create the keyspace.
	Adopted bool `json:"adopted,omitempty"`
	// Suspended says that the controller has suspended the keyspace, and may therefore resume it.
	Suspended bool `json:"suspended,omitempty"`
}

type phase string

const (
	// pending is a keyspace that may not exist, or may lack its quota.
	pending phase = "pending"
	// active is a keyspace that the tenant may use.
	active phase = "active"
	// retained is a keyspace whose access is revoked.
	retained phase = "retained"
)

// claim returns the claim on a keyspace, or nil.
func (r *record) claim(keyspace string) *claim {
	if i := slices.IndexFunc(r.Claims, func(c *claim) bool { return c.Keyspace == keyspace }); i >= 0 {
		return r.Claims[i]
	}
	return nil
}

// active returns the claims that the tenant may use, or none if the main keyspace is not among
// them. The main keyspace comes first, because a CA is bound to the first keyspace that trusts it.
func (r *record) active() []*claim {
	var main, shards []*claim
	for _, c := range r.Claims {
		if c.Phase == active && c.Shard == "" {
			main = append(main, c)
		} else if c.Phase == active {
			shards = append(shards, c)
		}
	}
	if len(main) == 0 {
		return nil
	}
	return append(main, shards...)
}

// given returns the claims on the keyspaces to which Secrets may have given access. main is the
// claim on the main keyspace among them, or nil.
func (r *record) given() (all []*claim, main *claim) {
	for _, c := range r.Claims {
		if c.Group == 0 {
			continue
		}
		all = append(all, c)
		if c.Shard == "" && main == nil {
			main = c
		}
	}
	return all, main
}

func (r *record) parseCA() (*keyPair, error) { return parseKeyPair([]byte(r.CA), []byte(r.CA)) }

// hasTrusted reports whether a CA was trusted for the resource, and not by the operator.
func (r *record) hasTrusted(ca *x509.Certificate) bool {
	return certauth.MadeByController(ca) || slices.Contains(r.Trust, fingerprint(ca))
}

// supersedes reports whether the record's CA replaces ca, so that ca is to be distrusted.
func (r *record) supersedes(ca *x509.Certificate) bool {
	return certauth.MadeByController(ca) && !slices.Contains(r.Earlier, fingerprint(ca))
}

// recordUsage is what a record counts against the limits of its namespace.
type recordUsage struct {
	keyspaces    []string
	storageBytes int64
}

func usageOf(claims []*claim) (usage recordUsage) {
	for _, c := range claims {
		usage.keyspaces = append(usage.keyspaces, c.Keyspace)
		usage.storageBytes += c.Bytes * c.Replicas
	}
	return usage
}

// union returns the distinct elements of the lists, sorted.
func union(lists ...[]string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(lists...))))
}
