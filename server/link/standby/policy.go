package standby

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sync/errgroup"

	"flotilla/catalog"
	"flotilla/client/declared"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/admin/tenant/settings"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/host/steward"
	"flotilla/internal/util/guard"
	"flotilla/quictransport/pki"
	"flotilla/server/keyspaces"
	"flotilla/server/link/source"
)

// This file gives each copy at the standby ("here") the policy of its original at the source
// ("there"). The policy of a keyspace is its quota, its settings and its access. If an operator
// suspends a tenant at the source, for example, the copy must be suspended too, or a failover would
// let the tenant back in.
//
// planPolicy expresses the source's policies as a declared.File, so that package declared plans and
// makes the changes as it does for `flotilla apply`.
//
// Issuers are handled separately (issuers.go).

// localCluster lets package declared work on this node's cluster, without a connection.
type localCluster struct {
	*steward.Admin
	node *keyspaces.Node
}

// SetKeyspaceSuspended implements declared.Target.
func (c localCluster) SetKeyspaceSuspended(ctx context.Context, name string, suspended bool) error {
	return c.node.Lifecycle().SetSuspended(ctx, name, suspended)
}

// TrustAuthorities implements declared.Target.
func (c localCluster) TrustAuthorities(ctx context.Context, name string, cas ...*x509.Certificate) error {
	return c.CopyTrust(ctx, name, cas...)
}

// Command implements ops.Sender for Describe, the only command that package declared needs here.
func (c localCluster) Command(ctx context.Context, name string, request []byte) ([]byte, error) {
	if name != ops.Describe.Name {
		return nil, fmt.Errorf("%s: %w", name, errors.ErrUnsupported)
	}
	q, err := ops.Describe.DecodeRequest(request)
	if err != nil {
		return nil, err
	}
	d, err := c.node.Describe(ctx, q)
	if err != nil {
		return nil, err
	}
	return ops.Describe.EncodeReply(d)
}

// policyPlan has the changes that give the copies here the policies of their originals.
type policyPlan struct {
	plan *declared.Plan
	// issuers has the new list of issuers for each keyspace whose list must change.
	issuers map[string][]catalog.Issuer
	// suspended says which originals are suspended.
	suspended map[string]bool
	// untrusted has the keyspaces whose original trusts a CA that this cluster refuses. refusal is
	// the reason for one of them.
	untrusted []string
	refusal   error
}

// planPolicy plans the changes that give the copies in pairs the policies of their originals. Each
// pair must have a keyspace at the source. Its field here is nil if the copy does not exist yet.
// planPolicy first collects the originals that differ from their copies, then declares them in a
// file, and lets package declared plan the changes for that file.
func (c *comparison) planPolicy(ctx context.Context, local localCluster, pairs []pair) (*policyPlan, error) {
	policy := &policyPlan{issuers: map[string][]catalog.Issuer{}, suspended: map[string]bool{}}
	differing := ops.Description{}
	for _, p := range pairs {
		if p.here == nil {
			differing.Keyspaces = append(differing.Keyspaces, *p.there.DescribedKeyspace)
			continue
		}

		// A file cannot declare issuers, so they are set separately. issuerChanges counts the
		// changes of access that concern issuers. Any further change needs an entry in the file.
		access := c.accessChanges(p)
		issuerChanges := len(access.Of(certauth.TrustedIssuer))
		if issuerChanges > 0 {
			policy.issuers[p.name] = c.issuersOf(p.there)
			policy.suspended[p.name] = p.there.Suspended
		}
		sameSettings := p.here.Quota == p.there.Quota && slices.Equal(p.here.Settings, p.there.Settings)
		if len(access) > issuerChanges || !sameSettings {
			differing.Keyspaces = append(differing.Keyspaces, *p.there.DescribedKeyspace)
		}
	}

	state, err := declared.StateOf(&differing)
	if err != nil {
		return nil, err
	}

	var file declared.File
	for _, name := range slices.Sorted(maps.Keys(state.Keyspaces)) {
		p := pair{name, c.keyspacesHere[name], c.keyspacesThere[name]}
		original := state.Keyspaces[name]
		original.Trust = slices.DeleteFunc(original.Trust, func(ca *x509.Certificate) bool {
			return !policy.canTrust(local, p, ca)
		})
		k := original.Declare(name)
		k.Suspended = &original.Suspended
		// Declare no quota if the original's is not valid in a file, or the copy cannot take it.
		if _, err := declared.ParseQuota(k.Quota); err != nil || (p.here != nil && !canTakeQuota(p)) {
			k.Quota = ""
		}
		if p.here != nil {
			c.addLeftOutDefaults(k.Settings)
			c.keepPlacement(k.Settings, p.here.Settings)
		}
		file.Keyspaces = append(file.Keyspaces, k)
	}
	// PrepareWhatFits leaves out the settings that this cluster cannot meet or does not know.
	policy.plan, err = declared.PrepareWhatFits(ctx, local, file)
	return policy, err
}

// accessChanges returns the changes that give a copy the access of its original.
func (c *comparison) accessChanges(p pair) certauth.Difference {
	want := p.there.Access()
	want.Issuers = c.issuersOf(p.there)
	return certauth.CompareAccess(p.here.Access(), want)
}

// canTrust reports whether this cluster lets the copy trust ca, a CA of its original. If not, it
// records the refusal in the plan, unless the CA has expired and so has no clients.
func (pp *policyPlan) canTrust(local localCluster, p pair, ca *x509.Certificate) bool {
	isThisCA := func(has ops.TrustedCA) bool { return bytes.Equal(has.DER, ca.Raw) }
	if p.here != nil && slices.ContainsFunc(p.here.Trust, isThisCA) {
		return true
	}
	err := local.TryAuthority(ca)
	if err != nil && pki.CheckAuthority(ca) == nil {
		pp.untrusted = append(pp.untrusted, p.name)
		pp.refusal = err
	}
	return err == nil
}

// canTakeQuota reports whether the copy can be given the quota of its original. A higher quota is
// always safe. Any other must not be below the size of either side, because the copy would stop
// following. The size is not known while the first copy of the data is still being made (Copying).
func canTakeQuota(p pair) bool {
	return p.there.Quota > p.here.Quota ||
		(p.here.link.State != linkwire.Copying && max(p.there.Size, p.here.Size) <= p.there.Quota)
}

// addLeftOutDefaults completes the settings of an original with the defaults that the source leaves
// out of its description. A setting above the source's upgrade level stays out: nobody can set it
// there, so the copy keeps a value of its own.
func (c *comparison) addLeftOutDefaults(wanted map[string]string) {
	for _, s := range settings.Keyspace.All() {
		if _, told := wanted[s.Name]; !told && s.Level() <= c.there.Description.Level {
			wanted[s.Name] = s.Default()
		}
	}
}

// keepPlacement keeps the copy's own settings of replicas and zones if the source is too small to
// have them. wanted are the original's settings, and current the copy's. keepPlacement deletes such
// a setting from wanted, so that it stays unchanged.
//
// The source lacks these settings only because they did not fit there. For example, a tenant with
// five replicas fails over to a site of three nodes. Its keyspace at the large site is then the
// copy, and must still have five replicas when the tenant comes back.
func (c *comparison) keepPlacement(wanted map[string]string, current []ops.Setting) {
	// replicas is the sum of the voters and the read replicas that the copy's own settings ask for.
	var replicas uint64
	for _, s := range current {
		n, _ := strconv.ParseUint(s.Value, 10, 64) // the value "default" counts as 0
		switch s.Name {
		case "replication", "read-replicas":
			replicas += n
		case "leader-zones":
			unknown := func(zone string) bool { return !slices.Contains(c.there.Zones, zone) }
			if s.Value != "default" && slices.ContainsFunc(strings.Split(s.Value, ","), unknown) {
				delete(wanted, s.Name)
			}
		}
	}
	hasDefaultReplication := slices.Contains(current, ops.Setting{Name: "replication", Value: "default"})
	if hasDefaultReplication {
		// replicas counts only read replicas, so add the source's default number of voters.
		if replicas > 0 && replicas+clusterReplication(c.there) > c.there.Nodes {
			delete(wanted, "read-replicas")
		}
		return
	}
	if replicas > c.there.Nodes {
		delete(wanted, "replication")
		delete(wanted, "read-replicas")
	}
}

// clusterReplication returns the cluster-wide setting replication, or 0 if it is not a number.
func clusterReplication(s *ops.Site) uint64 {
	n, _ := strconv.ParseUint(settingOf(s.Description.Settings, "replication"), 10, 64)
	return n
}

func settingOf(list []ops.Setting, name string) string {
	if i := slices.IndexFunc(list, func(s ops.Setting) bool { return s.Name == name }); i >= 0 {
		return list[i].Value
	}
	return ""
}

// heldBack protects the copies from a source that was restored from a backup. Such a source has the
// access rules of its backup, and lacks any distrust or suspension that came later. The copy may be
// the only place that still has those.
//
// A restore gives the source a new history hash. c.declared.HistoryHash is
// the one that this standby has accepted. If the source has another, heldBack returns the copies
// whose access, or whose setting audit-writes or compaction, would change by accepting it. If there
// are any, an operator must decide.
func (c *comparison) heldBack() (names []string) {
	if c.there.HistoryHash == c.declared.HistoryHash {
		return nil
	}
	for _, p := range slices.Concat(c.copies, c.outdated) {
		sameSetting := func(name string) bool {
			return settingOf(p.here.Settings, name) == settingOf(p.there.Settings, name)
		}
		access := c.accessChanges(p)
		changes := len(access)
		if c.hasPassedOn(p.name) {
			changes -= len(access.Of(certauth.TrustedIssuer)) // withdrawIssuers has taken them
		}
		if changes > 0 || !sameSetting("audit-writes") || !sameSetting("compaction") {
			names = append(names, p.name)
		}
	}
	return names
}

// seesAllOriginals reports whether heldBack could judge every copy. It cannot while an original is
// missing, as when a rebuilt source has yet to restore it. Nor can it while a keyspace that may be
// a copy has not answered on one of the two sides (Known is false).
func (c *comparison) seesAllOriginals() bool {
	mayBeCopy := func(name string) bool {
		k := c.keyspacesHere[name]
		return k != nil && (!k.Known || k.link.Follows())
	}
	return len(c.problems.names[missingThere]) == 0 &&
		!slices.ContainsFunc(c.problems.names[unanswered], mayBeCopy) &&
		!slices.ContainsFunc(c.problems.names[followsAnother], c.mayGetOriginalBack)
}

// mayGetOriginalBack reports whether a keyspace follows the source through URLs that name no
// keyspace, and the source has nothing with the ids that its link has pinned. Its original may then
// come back under the same name, in place of the tenant that has the name now.
func (c *comparison) mayGetOriginalBack(name string) bool {
	k := c.keyspacesHere[name]
	_, named := source.CutKeyspace(k.link.Endpoints)
	originals := slices.Collect(maps.Values(c.keyspacesThere))
	return named == "" &&
		linkwire.ShareAMember(k.link.Endpoints, c.declared.Of) &&
		!slices.ContainsFunc(originals, k.isLinkedToTenantOf)
}

// changed returns the keyspaces that the plan changes, sorted.
func (pp *policyPlan) changed() []string {
	names := slices.Collect(maps.Keys(pp.issuers))
	for _, change := range pp.plan.Changes {
		names = append(names, change.Keyspace)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

var errSwitched = errors.New("the keyspace no longer follows the source")

// apply makes the changes. It checks just before each change that the keyspace still follows, since
// one that has switched, and so takes writes itself, keeps its own policy. The issuers come last,
// so that a copy is suspended before it accepts the certificates of a suspended tenant.
func (pp *policyPlan) apply(ctx context.Context, local localCluster) error {
	// Change quota, settings and access, and then set the issuers in parallel.
	planErr := pp.plan.Apply(ctx, local, declared.Options{Timeout: changeTimeout, Before: local.checkStillFollows})
	var issuerUpdates errgroup.Group
	issuerUpdates.SetLimit(maxCopies)
	for name, issuers := range pp.issuers {
		issuerUpdates.Go(func() error {
			return guard.Catch(func() error { return pp.setIssuers(ctx, local, name, issuers, planErr) })
		})
	}
	return errors.Join(planErr, issuerUpdates.Wait())
}

// setIssuers sets the issuers of the copy name. planErr is the result of applying the other
// changes. If those have failed to suspend the copy, setIssuers leaves the issuers alone.
func (pp *policyPlan) setIssuers(
	ctx context.Context,
	local localCluster,
	name string,
	issuers []catalog.Issuer,
	planErr error,
) error {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	if err := local.checkStillFollows(ctx, name); err != nil {
		return err
	}
	if planErr != nil && pp.awaitsSuspension(local, name) {
		return nil // apply returns planErr
	}
	return local.SetIssuers(ctx, name, issuers)
}

// withdrawIssuers takes the issuers from each copy whose name the source has given to another
// tenant. An issuer's certificates name only the keyspace, so those of the next tenant would open
// the copy. A copy gets its issuers again if its original comes back. withdrawIssuers returns the
// copies that still have them.
func (c *comparison) withdrawIssuers(ctx context.Context, local localCluster) (left []string, failure error) {
	ctx, cancel := context.WithTimeout(ctx, policyTimeout)
	defer cancel()
	for _, name := range slices.Sorted(maps.Keys(c.keyspacesHere)) {
		if len(c.keyspacesHere[name].Issuers) == 0 || !c.hasPassedOn(name) {
			continue
		}
		err := local.checkStillFollows(ctx, name)
		if err == nil {
			err = local.SetIssuers(ctx, name, nil)
		}
		if err != nil && !errors.Is(err, errSwitched) {
			left, failure = append(left, name), err
		}
	}
	return left, failure
}

// checkStillFollows returns errSwitched if the keyspace name is gone, or no longer follows a
// source.
func (c localCluster) checkStillFollows(ctx context.Context, name string) error {
	id, _ := c.node.Host().View().Keyspace(name)
	l, hasReplica := c.node.LocalLink(id)
	if id == 0 {
		return errSwitched
	}
	// Prefer the local replica. Reading it needs no quorum, so a copy without one can still be
	// suspended.
	if hasReplica && l.State != linkwire.None {
		if l.Follows() {
			return nil
		}
		return errSwitched
	}

	l, _, err := c.node.ReadLink(ctx, id)
	if err == nil && !l.Follows() {
		return errSwitched
	}
	return err
}

// awaitsSuspension reports whether the original of a copy is suspended, and the copy is not.
func (pp *policyPlan) awaitsSuspension(local localCluster, name string) bool {
	view := local.node.Host().View()
	id, _ := view.Keyspace(name)
	return pp.suspended[name] && !view.IsSuspended(id)
}
