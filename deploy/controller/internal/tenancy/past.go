package tenancy

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/types"

	"flotilla/client/declared"
	"flotilla/internal/admin/ops"
)

// checkPast keeps the controller from replacing a lost keyspace with an empty one.
//
// The controller creates the keyspaces that a Kubernetes resource (p.resource) declares. file lists
// those keyspaces, and plan.State has the ones that exist. If the backup shows that a missing
// keyspace has once had data, it may have been lost, and its clients would take a new, empty one
// for their data. checkPast then returns a refusal, an error that is shown in the
// resource's status.
//
// The exception is a keyspace that was deleted while no resource used it. Even that deletion may
// have been a mistake, so checkPast returns a warning for each such keyspace, which says how to
// restore it.
//
// The check itself is plan.CheckPast. It lists the backup's bucket, which is costly, so its
// refusals are remembered for a while in p.pastRefusals.
func (p *reconciliation) checkPast(
	ctx context.Context,
	plan *declared.Plan,
	file declared.File,
) (warnings []string, _ error) {
	var missing []string
	for _, k := range file.Keyspaces {
		if _, exists := plan.State.Keyspaces[k.Name]; !exists {
			missing = append(missing, k.Name)
		}
	}

	question := pastRefusalKey{p.resource.UID, strings.Join(missing, ",")}
	if err := p.pastRefusals.find(question); err != nil {
		return nil, err
	}

	deleted, err := plan.CheckPast(ctx, p.observed.client, file)
	if past, had := errors.AsType[*declared.HadDataError](err); had {
		err = refuse(reasonKeyspaceMissing, "%v", past)
		// Uncertain means that the backup could not be read. Do not remember such a refusal,
		// because the next try may succeed.
		if !slices.ContainsFunc(past.Keyspaces, func(k ops.PastKeyspace) bool { return k.Uncertain }) {
			p.pastRefusals.add(question, err)
		}
	}
	if reserved, is := errors.AsType[*declared.ReservedError](err); is {
		err = refuse(reasonNotAllowed, "%v", reserved)
	}

	for _, k := range deleted {
		warnings = append(warnings, k.Warning())
	}
	return warnings, err
}

// pastRefusalKey is the key under which a refusal of checkPast is remembered: a resource, and the
// names of its missing keyspaces. Restoring or creating one of them changes the key, and so causes
// a new check.
type pastRefusalKey struct {
	resource types.UID
	missing  string
}

// pastRefusals remembers each refusal for resyncInterval. A refused resource is tried again and
// again, and would otherwise cause a listing of the bucket each time. It is safe for
// concurrent use.
type pastRefusals struct {
	mu  sync.Mutex
	all map[pastRefusalKey]pastRefusal
}

type pastRefusal struct {
	err     error
	expires time.Time
}

// find returns the refusal that is remembered for q, or nil.
func (r *pastRefusals) find(q pastRefusalKey) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if known := r.all[q]; time.Now().Before(known.expires) {
		return known.err
	}
	return nil
}

// add remembers the refusal err for q, and forgets those that have expired.
func (r *pastRefusals) add(q pastRefusalKey, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	if r.all == nil {
		r.all = map[pastRefusalKey]pastRefusal{}
	}
	maps.DeleteFunc(r.all, func(_ pastRefusalKey, old pastRefusal) bool {
		return now.After(old.expires)
	})
	r.all[q] = pastRefusal{err, now.Add(resyncInterval)}
}
