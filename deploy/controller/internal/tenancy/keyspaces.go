package tenancy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/controller-runtime/pkg/log"

	"flotilla/client/declared"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/admin/tenant/retention"
)

// These are the names of the keyspace settings that the controller has to understand. It passes all
// others through. inheritFromCluster is the value with which a keyspace uses the cluster's setting.
const (
	settingCompaction   = "compaction"
	settingAuditWrites  = "audit-writes"
	settingReplication  = "replication"
	settingReadReplicas = "read-replicas"
	inheritFromCluster  = "default"
)

// This file brings the keyspaces in flotilla (p.state) in line with the spec of one Keyspace
// resource (p.resource). For example, a tenant asks for a keyspace with a quota of 2Gi. The
// controller checks that against the limits that the cluster's operator has set for the namespace,
// and notes a claim on the keyspace in the resource's record (p.record, see record.go). Only then
// does it create the keyspace. Once that has its quota, the claim becomes active, and the tenant
// may use the keyspace.
//
// Such a keyspace gets a name that is derived from the resource's name. A resource can also get a
// keyspace that exists already:
//   - It adopts one, if the namespace's limits list that name in adopt.
//   - It takes its own keyspace back after the record was lost, or the namespace was created
//     again, if the limits set reclaim.

// wantedKeyspace is a keyspace that the spec asks for: the main one, whose shard is "", or a
// further one, called a shard.
type wantedKeyspace struct {
	keyspace, shard, quota string
	// forceQuota lets the quota go below the keyspace's size.
	forceQuota bool
	// existing says that the name comes from spec.existingKeyspace.
	existing bool
}

// wanted returns the keyspaces that the spec asks for, the main one first.
func (p *reconciliation) wanted() []wantedKeyspace {
	if p.resource == nil {
		return nil
	}
	spec := &p.resource.Spec
	all := []wantedKeyspace{{
		keyspace:   cmp.Or(spec.ExistingKeyspace, keyspaceName(p.record.Resource, "")),
		quota:      string(spec.Quota),
		forceQuota: spec.ForceQuota,
		existing:   spec.ExistingKeyspace != "",
	}}
	for _, s := range spec.Shards {
		all = append(all, wantedKeyspace{
			keyspace:   keyspaceName(p.record.Resource, s.Name),
			shard:      s.Name,
			quota:      string(s.Quota),
			forceQuota: s.ForceQuota,
		})
	}
	return all
}

// namespaceLimits returns what the operator allows the resource's namespace, as of the last poll.
func (p *reconciliation) namespaceLimits() namespaceLimits {
	return p.observed.policy.of(p.record.Resource.Namespace)
}

// syncKeyspaces brings the resource's keyspaces in line with its spec:
//  1. It decides whether the resource may have them, and plans the changes.
//  2. It checks the namespace's limits, and that the backup has no data of a missing keyspace.
//  3. It stores the claims in the resource's record, which reserves their storage.
//  4. It ends the access to the keyspaces that the spec has dropped.
//  5. It carries out the plan, and makes the claims active.
func (p *reconciliation) syncKeyspaces(ctx context.Context) error {
	p.recount()
	file, wanted, err := p.admitAndDeclare()
	if err != nil {
		return err
	}
	quotaRefusal := p.keepQuotasAboveSizes(file.Keyspaces)
	names := usageOf(wanted).keyspaces
	plan, err := p.planChanges(ctx, file, names)
	if err != nil {
		return err
	}

	// held is what the resource has at present. claims is what it will have: the wanted keyspaces,
	// and its other claims, whose data still counts against the limits.
	others := slices.DeleteFunc(slices.Clone(p.record.Claims), func(c *claim) bool {
		return slices.Contains(names, c.Keyspace)
	})
	isNew := len(p.record.Claims) == 0
	held := slices.Concat(p.record.Claims, p.reclaimed())
	claims := slices.Concat(wanted, others)
	// Check the limits before searching the backup, which costs more.
	if err := p.records.check(p.record.Resource, held, claims, p.namespaceLimits()); err != nil {
		return err
	}

	// Refuse to create an empty keyspace under a name that the backup has data for.
	warnings, err := p.checkPast(ctx, plan, file)
	if err != nil {
		return err
	}

	// If the record was lost, so were the private keys of the resource's CAs. But clients still
	// have certificates from those CAs, so they must stay trusted, unless their access was revoked.
	// earlier has their fingerprints. They are read from the main keyspace, wanted[0].
	var earlier []string
	if p.hasLostRecord() {
		revokedAt, err := p.readLastRevoked(ctx, wanted)
		if err != nil {
			return err
		}
		earlier = p.unrevokedCAs(wanted[0], time.Time{}, revokedAt)
	}

	// Store the claims before any keyspace is created or grows.
	if err := p.records.reserve(p.record, held, claims, p.namespaceLimits()); err != nil {
		return err
	}
	if isNew {
		p.record.Earlier = earlier
	}

	p.record.UID = p.resource.UID
	if err := p.saveRecord(ctx); err != nil {
		return err
	}
	// End the access to the keyspaces that the spec has dropped.
	if err := p.retireExcept(ctx, names); err != nil {
		return err
	}

	// Send one Kubernetes Event for all warnings, because of several the recorder would keep only
	// the first message.
	if len(warnings) > 0 {
		p.event(corev1.EventTypeWarning, "StartedEmpty", "starting without data, although %s",
			strings.Join(warnings, "; "))
	}
	if err := p.apply(ctx, plan); err != nil {
		return err
	}
	p.activate(wanted)
	return quotaRefusal
}

// keepQuotasAboveSizes takes each quota out of the declaration that would stop the writes of its
// keyspace, so that the rest of the spec still applies. It returns the refusal for the first.
func (p *reconciliation) keepQuotasAboveSizes(keyspaces []declared.Keyspace) (first error) {
	for i, k := range keyspaces {
		change, refused := p.refusedQuota(k)
		if !refused {
			continue
		}
		keyspaces[i].Quota = ""
		first = cmp.Or(first, refuse(reasonQuotaBelowSize,
			"keyspace %s holds more than %s, so it keeps its quota of %s: raise `quota`, or delete keys and compact, "+
				"or set `forceQuota: true` beside it to stop its writes",
			k.Name, quantity(change.To), quantity(change.From)))
	}
	return first
}

// refusedQuota reports whether k would lower a quota below the keyspace's size, and does not force
// that.
func (p *reconciliation) refusedQuota(k declared.Keyspace) (change ops.QuotaChange, refused bool) {
	actual := p.state.Keyspaces[k.Name]
	quota, err := declared.ParseQuota(k.Quota)
	change = ops.QuotaChange{Keyspace: k.Name, From: actual.Quota, To: quota, Size: actual.Size}
	return change, err == nil && !k.ForceQuota && change.StopsWrites()
}

// admitAndDeclare decides whether the resource may have each keyspace that its spec asks for. It
// describes them in a file as `flotilla apply` takes it, and returns a claim on each.
func (p *reconciliation) admitAndDeclare() (declared.File, []*claim, error) {
	file := declared.File{FromResource: true}
	var wanted []*claim
	for _, w := range p.wanted() {
		c, err := p.admit(w)
		if err != nil {
			return file, nil, err
		}
		k, err := p.declare(w, c)
		if err != nil {
			return file, nil, err
		}
		file.Keyspaces = append(file.Keyspaces, k)
		wanted = append(wanted, c)
	}
	return file, wanted, nil
}

// planChanges plans the changes that make the named keyspaces as file describes them.
func (p *reconciliation) planChanges(ctx context.Context, file declared.File, names []string) (*declared.Plan, error) {
	// Make the plan without searching the backup for earlier data (the "past") under these names.
	// checkPast does that later.
	plan, err := declared.PrepareWithoutPast(ctx, p.observed.client, file)
	if errors.Is(err, declared.ErrInvalid) {
		return nil, refuse(reasonInvalid, "%v", err)
	} else if err != nil {
		return nil, err
	}

	// admit has decided on the basis of p.state, and the plan is made from a later read of the
	// cluster. Stop if a keyspace was replaced in between.
	for _, name := range names {
		if plan.State.Keyspaces[name].Group != p.state.Keyspaces[name].Group {
			return nil, fmt.Errorf("keyspace %s has just been created, deleted or restored", name)
		}
	}
	return plan, nil
}

// activate makes the claims active, once their keyspaces are as declared. During the change, a
// claim has covered both the old and the new size. activate shrinks it to the actual values.
func (p *reconciliation) activate(wanted []*claim) {
	for _, c := range wanted {
		c.Phase = active
		c.Suspended = false
		c.Settings = slices.Sorted(maps.Keys(p.resource.Spec.Settings))
		actual := p.state.Keyspaces[c.Keyspace]
		c.Group = cmp.Or(actual.Group, c.Group)
		if replicaAnswered := actual.Quota > 0; replicaAnswered {
			c.Bytes = max(actual.Quota, actual.Size)
			c.Replicas = p.replicas(actual.Settings)
		}
	}
}

// reclaimed returns claims on the keyspaces that the resource takes back after its record was lost,
// with their present sizes. These count as held already, so the limits do not refuse them
// as growth.
func (p *reconciliation) reclaimed() (claims []*claim) {
	for _, w := range p.wanted() {
		actual, exists := p.state.Keyspaces[w.keyspace]
		// A keyspace has belonged to a resource if its name is derived from the resource's, or if
		// it trusts a CA that a controller has made. Each resource has such a CA, which signs its
		// clients' certificates.
		wasOwn := !w.existing || slices.ContainsFunc(actual.Trust, certauth.MadeByController)
		if exists && wasOwn && p.namespaceLimits().reclaim && p.record.claim(w.keyspace) == nil {
			claims = append(claims, &claim{
				Keyspace: w.keyspace,
				Bytes:    max(actual.Quota, actual.Size),
				Replicas: p.replicas(actual.Settings),
			})
		}
	}
	return claims
}

// recount raises the claims to cover changes that the operator has made, such as a higher
// replication of the cluster. Those changes then do not count as growth that the tenant has asked
// for. An active claim whose keyspace is gone becomes pending again, so that admit checks it.
func (p *reconciliation) recount() {
	p.dropDeleted()
	for _, c := range p.record.Claims {
		if actual, exists := p.state.Keyspaces[c.Keyspace]; !exists && c.Phase == active {
			c.Phase = pending
		} else if exists && c.Phase != pending {
			c.Bytes = max(c.Bytes, actual.Quota, actual.Size)
			c.Replicas = max(c.Replicas, p.replicas(actual.Settings))
		}
	}
}

// admit decides whether the resource may have a keyspace. It returns a new claim, or a copy of the
// recorded one.
func (p *reconciliation) admit(w wantedKeyspace) (*claim, error) {
	_, exists := p.state.Keyspaces[w.keyspace]
	c := claim{Keyspace: w.keyspace, Adopted: exists}
	recorded := p.record.claim(w.keyspace)
	if recorded != nil {
		c = *recorded
	}

	// If somebody still has access (Group), isStranger has decided that this is the same tenant.
	// Otherwise only the namespace can show that, because its name may have gone to another team.
	isLeftBehind := exists && recorded != nil && c.Group == 0
	if isLeftBehind && c.NamespaceUID != p.namespaceUID && !p.namespaceLimits().reclaim {
		return nil, refuse(
			reasonKeyspaceTaken,
			"keyspace %s is retained, and may belong to an earlier namespace of this name: choose another name "+
				"for the resource, or, if the data is this team's, have the operator set `reclaim` in the limits "+
				"of this namespace",
			w.keyspace,
		)
	}
	c.NamespaceUID = p.namespaceUID

	if c.Phase == active {
		return &c, nil
	}
	if w.existing && !slices.Contains(p.namespaceLimits().adopt, w.keyspace) {
		return nil, refuse(
			reasonNotAllowed,
			"to allow spec.existingKeyspace, the operator must add %s to `adopt` in the limits of this namespace",
			w.keyspace,
		)
	}

	if !exists {
		if p.hasBeenInUse(&c) {
			return nil, refuseMissing(w.keyspace)
		}
		if w.existing {
			return nil, refuse(
				reasonKeyspaceMissing,
				"there is no keyspace %s to adopt: the operator must create or import it, copy it from a live etcd with "+
					"`flotilla keyspace follow %[1]s`, or bring it back with `flotilla keyspace restore %[1]s --yes`",
				w.keyspace,
			)
		}
	}

	// Do not claim a keyspace again that has lost its claim, unless the operator lets the resource
	// take it back. The old record may be about to come back from a backup of Kubernetes, and a new
	// record would block that.
	unclaimed := exists && recorded == nil
	if unclaimed && !p.namespaceLimits().reclaim && p.hasBelongedToResource(w) {
		return nil, refuse(
			reasonKeyspaceTaken,
			"keyspace %s exists, but the controller has no record that it belongs to this resource: "+
				"if it does, the operator can restore the record, or set `reclaim` in the limits of this namespace",
			w.keyspace,
		)
	}

	c.Phase = pending
	c.Shard = w.shard
	c.Adopted = c.Adopted && exists
	return &c, nil
}

// hasBeenInUse reports whether anything shows that the keyspace of c may have had the tenant's
// data.
func (p *reconciliation) hasBeenInUse(c *claim) bool {
	// Group is set once the tenant has had access, and the claim is retained once that has ended.
	hasHadAccess := c.Group != 0 || c.Phase == retained
	return hasHadAccess || p.isMarked(c.Keyspace) || p.hasLostRecord()
}

// hasBelongedToResource reports whether the existing keyspace w has belonged to a resource. That is
// so if its name is derived from this resource's, or this resource's annotation lists it, or it
// trusts a CA that a controller has made.
func (p *reconciliation) hasBelongedToResource(w wantedKeyspace) bool {
	hasDerivedName := !w.existing
	return hasDerivedName ||
		p.isMarked(w.keyspace) ||
		slices.ContainsFunc(p.state.Keyspaces[w.keyspace].Trust, certauth.MadeByController)
}

// hasLostRecord reports whether the record has no claims although a keyspace of the spec trusts a
// resource's CA. In that case the resource has been in use, and nothing says which of its other
// keyspaces had data.
func (p *reconciliation) hasLostRecord() bool {
	return len(p.record.Claims) == 0 && slices.ContainsFunc(p.wanted(), func(w wantedKeyspace) bool {
		return slices.ContainsFunc(p.state.Keyspaces[w.keyspace].Trust, certauth.MadeByController)
	})
}

// refuseMissing returns the refusal for a keyspace that has had data and is gone. It must not be
// created again: a Kubernetes control plane would take the empty keyspace for the truth, and its
// kubelets would stop all pods.
func refuseMissing(keyspace string) error {
	return refuse(
		reasonKeyspaceMissing,
		"keyspace %s was in use and no longer exists: the operator can bring it back with "+
			"`flotilla keyspace restore %[1]s --yes` (in a new cluster with --from), or start it without data with "+
			"%[2]s, and then `flotilla keyspace create %[1]s`",
		keyspace, certauth.ReuseAdvice(keyspace),
	)
}

// declare returns a keyspace in the form that `flotilla apply` takes. It also raises the claim c to
// cover the keyspace's quota, replicas and settings.
func (p *reconciliation) declare(w wantedKeyspace, c *claim) (k declared.Keyspace, err error) {
	actual, exists := p.state.Keyspaces[w.keyspace]
	k = declared.Keyspace{Name: w.keyspace, Quota: w.quota, ForceQuota: w.forceQuota}
	k.Settings, err = p.settingsFor(c)
	if err != nil {
		return k, err
	}
	// If the spec has no quota, an adopted keyspace keeps its own, and any other gets the default.
	if !c.Adopted {
		k.Quota = k.WithDefaults().Quota
	}
	// If the controller has suspended the keyspace, in order to end access to it, resume it.
	if c.Suspended {
		k.Suspended = new(false)
	}

	quota := actual.Quota
	if k.Quota != "" {
		quota, err = declared.ParseQuota(k.Quota)
		if err != nil {
			return k, refuse(reasonInvalid, "quota %v", err)
		}
	}
	if exists && actual.Quota == 0 { // no replica has answered
		// The present quota is unknown. Go on only for an active keyspace whose quota is not to
		// change, and leave the quota out of the declaration.
		if c.Phase != active || (quota != 0 && quota != c.Bytes) {
			return k, fmt.Errorf("no replica of keyspace %s has reported its quota", w.keyspace)
		}
		k.Quota = ""
	}
	if _, refused := p.refusedQuota(k); refused {
		quota = actual.Quota // it stays, so it counts against the limits
	}
	c.Bytes = max(c.Bytes, quota, actual.Size)
	c.Replicas = max(c.Replicas, p.replicas(actual.Settings, k.Settings))
	c.Settings = union(c.Settings, slices.Collect(maps.Keys(p.resource.Spec.Settings)))
	return k, nil
}

// settingsFor returns the settings to apply: those in the spec, and the defaults of those that were
// removed from the spec. Any other setting belongs to the operator, and is left alone.
func (p *reconciliation) settingsFor(c *claim) (map[string]string, error) {
	settings := map[string]string{}
	defaults := declared.Keyspace{}.WithDefaults().Settings
	// Reset all settings that the spec has ever set. Those that it still has are set again below.
	// audit-writes is exempt, because only the operator may switch it off.
	for _, name := range c.Settings {
		if name != settingAuditWrites {
			settings[name] = defaults[name]
		}
	}

	p.addDefaultRetention(c, settings)

	current := p.state.Keyspaces[c.Keyspace].Settings
	for name, value := range p.resource.Spec.Settings {
		settings[name] = strings.TrimSpace(string(value))
	}
	// syncTenantLimits sets the limits. Resetting one here would lift the operator's.
	maps.DeleteFunc(settings, func(name, _ string) bool { return isLimit(name) })
	if value, set := settings[settingAuditWrites]; set && value != "on" && current[settingAuditWrites] == "on" {
		return nil, refuse(
			reasonNotAllowed,
			"only the operator can switch audit-writes off, with `flotilla keyspace set %s audit-writes off`",
			c.Keyspace,
		)
	}
	return settings, nil
}

// addDefaultRetention adds p.Compaction to the settings for c, if neither the keyspace nor the
// cluster has a retention. The retention is the setting compaction, which says how much history is
// kept. p.Compaction is the default that the controller was installed with.
//
// Most adopted keyspaces do not get the default, because it would discard their history. If the
// spec sets no retention for such a keyspace either, that is noted in p.lacksRetention.
func (p *reconciliation) addDefaultRetention(c *claim, settings map[string]string) {
	current := p.state.Keyspaces[c.Keyspace].Settings
	unset := cmp.Or(settings[settingCompaction], current[settingCompaction], inheritFromCluster) == inheritFromCluster
	unsetInCluster := retention.Inherits(cmp.Or(p.state.Settings[settingCompaction], inheritFromCluster))
	if unset && unsetInCluster && isRetention(p.Compaction) {
		if p.getsDefaultRetention(c) {
			settings[settingCompaction] = p.Compaction
		} else if _, decided := p.resource.Spec.Settings[settingCompaction]; !decided {
			p.lacksRetention = true
		}
	}
}

// isRetention reports whether a value of the setting compaction is a duration or a number of
// revisions.
func isRetention(value string) bool {
	kept, err := retention.Parse(value)
	return err == nil && !kept.IsOff()
}

// replicas returns how many copies a keyspace has: its voters plus its read replicas. layers are
// sets of settings, of which later ones override earlier ones. Without a replication of its own, a
// keyspace has the cluster's.
//
// A value that is not a number counts as unset. It is either the value that stands for the
// cluster's setting, or is invalid and will be refused.
func (p *reconciliation) replicas(layers ...map[string]string) int64 {
	settings := map[string]string{}
	for _, layer := range layers {
		maps.Copy(settings, layer)
	}
	number := func(text string) int64 {
		n, _ := strconv.ParseUint(text, 10, 8)
		return int64(n)
	}
	return cmp.Or(number(settings[settingReplication]), number(p.state.Settings[settingReplication])) +
		number(settings[settingReadReplicas])
}

// apply carries out the plan's changes to keyspaces, and reads the cluster's state again.
func (p *reconciliation) apply(ctx context.Context, plan *declared.Plan) error {
	if len(plan.Changes) == 0 {
		return nil
	}
	if warnings := plan.Warnings(); len(warnings) > 0 {
		log.FromContext(ctx).Info("changing keyspaces", "warnings", warnings)
	}

	// Use only half of the reconcile's time. If a keyspace has no quorum, the other half is left
	// for writing the Secrets, which need none.
	err := plan.Apply(ctx, p.observed.client, declared.Options{Timeout: workTimeout / 2, Done: func(c declared.Change) {
		p.logWrite(ctx, keyspaceChanged, c.String())
		if _, existed := p.state.Keyspaces[c.Keyspace]; existed {
			p.event(corev1.EventTypeNormal, "Changed", "keyspace %s: %s is now %s", c.Keyspace, c.Field, c.To)
		}
	}})
	return cmp.Or(err, p.readState(ctx))
}
