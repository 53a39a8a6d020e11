package tenancy

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	kube "sigs.k8s.io/controller-runtime/pkg/client"
)

// recordDataKey is the key under which a Secret's data has a record, as JSON.
const recordDataKey = "record.json"

// recordStore stores the records, and decides whether a record may grow within the limits of its
// namespace.
//
// A record says what one Keyspace resource owns (record.go), and is stored as JSON in a Secret in
// the controller's namespace. Its usage is the keyspaces and the storage that it counts against the
// limits.
//
// Reconciles of one namespace run concurrently, and two of them must not both be given what is left
// under its limits. So the store keeps all usages in memory, and decides under one lock. A usage
// grows in memory before the record is written, and shrinks only afterwards.
//
// The usages in memory can be trusted for three reasons: only the elected controller writes
// records, it loads them after its election, and one resource is never reconciled twice at a time.
// If a restore of Kubernetes' objects adds a record later, that causes a reconcile, which counts
// the record.
type recordStore struct {
	api     kube.Client
	release Release

	mu sync.Mutex
	// usages has the usage of each resource's record. It is nil until load has succeeded.
	usages map[types.NamespacedName]recordUsage
}

// load reads all records, unless it has done so before. It must succeed before any other method
// is called.
func (store *recordStore) load(ctx context.Context) error {
	store.mu.Lock()
	defer store.mu.Unlock()
	if store.usages != nil {
		return nil
	}

	usages := map[types.NamespacedName]recordUsage{}
	next := "" // the token for the next page of Secrets
	for {
		var page corev1.SecretList
		err := store.api.List(ctx, &page,
			kube.InNamespace(store.release.Namespace), kube.MatchingLabels(store.release.Labels()),
			kube.HasLabels{recordLabel}, kube.Limit(listPage), kube.Continue(next))
		if err != nil {
			return fmt.Errorf("list the records: %w", err)
		}

		for i := range page.Items {
			r, err := decodeRecord(&page.Items[i])
			if err != nil {
				return err
			}
			usages[r.Resource] = usageOf(r.Claims)
		}

		next = page.Continue
		if next == "" {
			store.usages = usages
			return nil
		}
	}
}

func decodeRecord(s *corev1.Secret) (*record, error) {
	r := &record{
		storedJSON:      string(s.Data[recordDataKey]),
		resourceVersion: s.ResourceVersion,
		revokeRequested: asksToRevoke(s),
	}
	if json.Unmarshal(s.Data[recordDataKey], r) != nil || r.Format != recordFormat || slices.Contains(r.Claims, nil) {
		return nil, fmt.Errorf("the record in Secret %s/%s is damaged or of a newer version: restore it, or upgrade the controller",
			s.Namespace, s.Name)
	}
	return r, nil
}

// asksToRevoke reports whether the operator has annotated a record's Secret, to end the access of a
// resource that is absent.
func asksToRevoke(record kube.Object) bool {
	return record.GetAnnotations()[revokeAnnotation] == "true"
}

// read returns the record of a resource, or an empty one. It also sets the usage in memory to that
// of the stored record. That counts a record that was restored after load, and takes back a
// reservation whose write has failed.
func (store *recordStore) read(ctx context.Context, resource types.NamespacedName) (*record, error) {
	var s corev1.Secret
	r := &record{Format: recordFormat, Resource: resource}
	err := store.api.Get(ctx, store.release.recordKey(resource), &s)
	if err == nil {
		r, err = decodeRecord(&s)
	}
	if err != nil && !apierrors.IsNotFound(err) {
		return nil, fmt.Errorf("read the record: %w", err)
	}
	store.count(r)
	return r, nil
}

// write stores r, or deletes it if it has no claims. It returns the kind of write that it made,
// recordSaved or recordDeleted, or "" if none was needed.
func (store *recordStore) write(ctx context.Context, r *record) (step, error) {
	encoded, err := json.Marshal(r)
	if err != nil {
		return "", err
	}
	// If the Secret has the operator's revokeAnnotation, write even an equal record, to remove that
	// annotation. A record that has never been stored has no resourceVersion.
	unchanged := string(encoded) == r.storedJSON && !r.revokeRequested
	newAndEmpty := len(r.Claims) == 0 && r.resourceVersion == ""
	if unchanged || newAndEmpty {
		return "", nil
	}

	key := store.release.recordKey(r.Resource)
	done := recordSaved
	s := &corev1.Secret{
		Data: map[string][]byte{recordDataKey: encoded},
		ObjectMeta: metav1.ObjectMeta{
			Namespace:       key.Namespace,
			Name:            key.Name,
			ResourceVersion: r.resourceVersion,
			Labels:          store.release.Labels(),
			Annotations:     map[string]string{resourceAnnotation: r.Resource.String()},
		},
	}
	s.Labels[recordLabel] = r.Resource.Namespace
	store.release.labelAsOwn(s)
	switch {
	case len(r.Claims) == 0:
		err = store.api.Delete(ctx, s, kube.Preconditions{ResourceVersion: &r.resourceVersion})
		done, s.ResourceVersion = recordDeleted, ""
	case r.resourceVersion == "":
		err = store.api.Create(ctx, s)
	default:
		err = store.api.Update(ctx, s)
	}
	if err != nil {
		return "", fmt.Errorf("write the record: %w", err)
	}

	r.storedJSON = string(encoded)
	r.resourceVersion = s.ResourceVersion
	r.revokeRequested = false
	store.count(r)
	return done, nil
}

// count sets the usage in memory to that of r's claims.
func (store *recordStore) count(r *record) {
	store.mu.Lock()
	defer store.mu.Unlock()
	if len(r.Claims) == 0 {
		delete(store.usages, r.Resource)
	} else {
		store.usages[r.Resource] = usageOf(r.Claims)
	}
}

// reserve makes the same decision as check. If the claims are allowed, it also sets them in r and
// counts them in memory, under the same lock. The caller must then write r.
func (store *recordStore) reserve(r *record, held, claims []*claim, limit namespaceLimits) error {
	store.mu.Lock()
	defer store.mu.Unlock()
	err := store.checkLocked(r.Resource, held, claims, limit)
	if err == nil {
		r.Claims = claims
		store.usages[r.Resource] = usageOf(claims)
	}
	return err
}

// check returns an error if the resource owner may not go from the claims in held to those in
// claims. Only growth is refused, so a namespace whose limits were lowered keeps what it has.
func (store *recordStore) check(owner types.NamespacedName, held, claims []*claim, limit namespaceLimits) error {
	store.mu.Lock()
	defer store.mu.Unlock()
	return store.checkLocked(owner, held, claims, limit)
}

// checkLocked is check for a caller that holds store.mu.
func (store *recordStore) checkLocked(owner types.NamespacedName, held, claims []*claim, limit namespaceLimits) error {
	has, wants := usageOf(held), usageOf(claims)
	count := len(wants.keyspaces)
	storage := wants.storageBytes
	// Refuse if another resource has one of the wanted keyspaces. The same loop adds up the usage
	// of the other resources in the namespace.
	for resource, other := range store.usages {
		if resource == owner {
			continue
		}
		for _, name := range other.keyspaces {
			if slices.Contains(wants.keyspaces, name) {
				return refuse(reasonKeyspaceTaken, "keyspace %s belongs to another resource, or is retained for one",
					name)
			}
		}
		if resource.Namespace == owner.Namespace {
			count += len(other.keyspaces)
			storage += other.storageBytes
		}
	}

	if err := checkQuotas(held, claims, limit); err != nil {
		return err
	}

	// Check the namespace's totals, each only if this resource asks for more of it.
	const next = "shards and retained data count too; ask for less, or ask the operator to raise the limit"
	if count > limit.keyspaces && len(wants.keyspaces) > len(has.keyspaces) {
		return refuse(reasonLimitExceeded, "the namespace would have %d keyspaces, and may have %d: %s",
			count, limit.keyspaces, next)
	}
	if storage > limit.storageBytes && wants.storageBytes > has.storageBytes {
		return refuse(
			reasonLimitExceeded,
			"the namespace would have %s of storage (quota times replicas), and may have %s: %s",
			quantity(storage),
			quantity(limit.storageBytes),
			next,
		)
	}
	return nil
}

// checkQuotas checks the limit on the quota of a single keyspace, for each claim that is new or
// larger than the one in held. A limit of 0 means none.
func checkQuotas(held, claims []*claim, limit namespaceLimits) error {
	for _, c := range claims {
		grows := !slices.ContainsFunc(held, func(had *claim) bool {
			return had.Keyspace == c.Keyspace && had.Bytes >= c.Bytes
		})
		if limit.quotaBytes > 0 && c.Bytes > limit.quotaBytes && grows {
			return refuse(reasonLimitExceeded, "keyspace %s would have a quota of %s, and may have %s: ask for less, "+
				"or ask the operator for larger volumes and a higher limit", c.Keyspace, quantity(c.Bytes),
				quantity(limit.quotaBytes))
		}
	}
	return nil
}

// all returns a copy of the usages of all records.
func (store *recordStore) all() map[types.NamespacedName]recordUsage {
	store.mu.Lock()
	defer store.mu.Unlock()
	return maps.Clone(store.usages)
}
