package tenancy

import (
	"crypto/x509"
	"slices"

	"k8s.io/apimachinery/pkg/types"

	"flotilla/internal/admin/tenant/certauth"
	"flotilla/raft/wire"
)

// recordFormat is the version of a record's JSON. A controller refuses a record of any other
// version.
const recordFormat = 1

// record is the controller's memory of what one Keyspace resource owns. It is stored as JSON in a
// Secret in the controller's namespace, where the tenant cannot change it. It belongs to the
// resource's name. If the resource is deleted and its keyspaces are kept (retained), the record is
// kept too.
//
// A resource owns these things:
//   - Keyspaces: a main one, and one more for each of spec.shards. The record has a claim on each.
//   - A CA of its own, which the controller makes. The keyspaces trust it, and it signs the
//     certificates of the tenant's clients.
//   - Secrets in the tenant's namespace, which hold those certificates.
//
// The tenant may also list CAs of its own in spec.trust. To revoke the resource's access is to make
// its keyspaces stop trusting all these CAs.
type record struct {
	Format   int                  `json:"format"`
	Resource types.NamespacedName `json:"resource"`
	// UID is the Kubernetes UID of the resource that holds the claims. It is empty once that
	// resource's access is revoked.
	UID    types.UID `json:"uid,omitempty"`
	Claims []*claim  `json:"claims"`
	// CA has the certificate and key of the resource's CA, in PEM. The key is erased once the main
	// keyspace has stopped trusting the CA.
	CA string `json:"ca,omitempty"`
	// RevokedAt lets the controller notice when an operator revokes the keyspace's certificates
	// (`cert revoke keyspace:NAME`). It is the time of the last such revocation before the CA was
	// made. If flotilla reports a revocation with a later time, the CA is replaced. Both times come
	// from flotilla, so the controller's clock does not matter.
	RevokedAt uint64 `json:"revokedAt,omitempty"`
	// Secrets has the names of the Secrets, and Trust the fingerprints of the tenant's CAs, that
	// the controller has set up. They must be removed when the spec drops them.
	Secrets []string `json:"secrets,omitempty"`
	Trust   []string `json:"trust,omitempty"`
	// Deleted says that the controller has seen the resource's deletion, and has yet to revoke its
	// access. With this note, it finishes the revocation even if someone removes the finalizer and
	// the resource vanishes.
	Deleted bool `json:"deleted,omitempty"`
	// Earlier has the fingerprints of CAs that the controller made for this resource before its
	// record was lost or put back to an older version. Their keys are gone, but clients still have
	// certificates from them. So the keyspaces keep trusting them until the CA in this record is
	// replaced.
	Earlier []string `json:"earlier,omitempty"`

	// revokeRequested says that the operator has put revokeAnnotation on the record's Secret, to
	// end the access of a resource that is absent. The next write of the record removes the
	// annotation.
	revokeRequested bool
	// storedJSON is the record's JSON as the Kubernetes API server has it, and resourceVersion is
	// that of its Secret. Both are empty for a new record.
	storedJSON, resourceVersion string
}

// claim records that the resource owns one keyspace.
type claim struct {
	Keyspace string `json:"keyspace"`
	// Shard names the entry of spec.shards that the keyspace is for. It is empty for the main
	// keyspace.
	Shard string `json:"shard,omitempty"`
	Phase phase  `json:"phase"`
	// Group is the Raft group that the keyspace had when the resource was last given access to it.
	// It is 0 before that, and once the claim is retained. It answers two questions:
	//   - If no keyspace has the name: was the keyspace lost (Group is set), or is it yet to be
	//     created?
	//   - If a keyspace has the name: is it the one that was adopted, or a later one of the
	//     same name?
	Group wire.GroupID `json:"group,omitempty"`
	// NamespaceUID is the UID of the namespace whose resource last had the keyspace. It tells that
	// namespace from a later one of the same name. It is empty if that is not known.
	NamespaceUID types.UID `json:"namespaceUID,omitempty"`
	// Bytes is the larger of the keyspace's quota and its size. Bytes times Replicas counts against
	// the namespace's limit on storage. While Bytes or Replicas is being changed, the field holds
	// the larger of its old and its new value.
	Bytes    int64 `json:"bytes"`
	Replicas int64 `json:"replicas"`
	// Settings names the settings that the spec has set. They must be reset when the spec
	// drops them.
	Settings []string `json:"settings,omitempty"`
	// Lowered has the limits for which the keyspace has a value of the tenant, by name.
	Lowered map[string]loweredLimit `json:"lowered,omitempty"`
	// Adopted says that the keyspace existed already, and the controller has taken it over instead
	// of creating it.
	Adopted bool `json:"adopted,omitempty"`
	// Suspended says that the controller has suspended the keyspace, and may therefore resume it.
	Suspended bool `json:"suspended,omitempty"`
}

// phase is the state of a claim.
type phase string

const (
	// pending means that the keyspace may not exist yet, or may lack its quota.
	pending phase = "pending"
	// active means that the tenant may use the keyspace.
	active phase = "active"
	// retained means that the keyspace's data is kept, but the tenant's access is revoked.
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
// them. The main keyspace comes first, so that it is the first to trust a new CA. flotilla sends
// the clients of a CA that name no keyspace to the first keyspace that trusted it.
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

// grantedClaims returns the claims on the keyspaces to which the tenant has been given access,
// through the certificates in its Secrets. Those are the claims whose Group is set. main is the
// claim on the main keyspace among them, or nil.
func (r *record) grantedClaims() (all []*claim, main *claim) {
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

// controllerAdded reports whether it was the controller that made a keyspace trust ca, and not the
// operator. That is so for a CA that the controller has made, and for one from spec.trust.
func (r *record) controllerAdded(ca *x509.Certificate) bool {
	return certauth.MadeByController(ca) || slices.Contains(r.Trust, fingerprint(ca))
}

// supersedes reports whether ca is a CA that the controller has made and that is not listed in
// Earlier. The record's CA replaces such a CA, so keyspaces are to stop trusting it. The result is
// also true for the record's own CA, which the caller must exclude.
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
