package read

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// Terms is a keyspace's policy as the backup saved it: its access rules (Access), and its settings.
// The name is unrelated to Raft's terms.
//
// The policy is not part of a keyspace's data, but of the cluster's catalog, which the backup saves
// whenever it changes. For a keyspace that still exists, the policy comes from the newest saved
// catalog. For a deleted one, it comes from the last catalog that contains the keyspace's row.
//
// A policy is a tenant's. A restore gives a tenant another group, and the policy then passes to
// that. It never passes to another tenant that gets the name.
type Terms struct {
	// Policy holds the keyspace's access and settings. Its tenant id lets the keyspaces that follow
	// it recognize it after a restore.
	catalog.Policy
	// Saved is the last time at which the keyspace is known to have had this policy.
	Saved time.Time
	// Revoked are the revocations of the whole cluster, from the newest saved catalog.
	Revoked []catalog.Revocation
	// Shared lists the keyspace's trusted CAs that another keyspace trusted too, or whose clients
	// were routed to another keyspace.
	Shared []catalog.Authority
	// Routes says, for each CA in Shared, to which keyspace the CA's clients were routed, and which
	// other keyspaces trusted it. A cluster must store these records before it trusts that CA for
	// the first time. Otherwise this keyspace would be the only one there that trusts the CA, and
	// would get the clients of the other keyspaces too. The records have the type Revocation only
	// because they are stored in that form; they revoke nothing. A CA that hundreds of keyspaces
	// shared has no entry.
	Routes map[catalog.Authority][]catalog.Revocation
	// Provenance is for client.RestoreOptions. It lets the tenant have its name back.
	Provenance catalog.Provenance
}

// FindTerms returns the last saved policy of the keyspace that had this name and was the group id.
// It must never admit a client whose access was withdrawn later, so it fails instead of using an
// older catalog. backup.Reader.Terms lists the rules.
func FindTerms(ctx context.Context, r *contents.Reader, name string, id wire.GroupID) (policy Terms, err error) {
	q := contents.Question{Names: []string{name}, Need: contents.NewestState, Waits: true}
	err = r.Consult(ctx, q, func(a *contents.Account) (err error) {
		policy, err = policyFinder{a}.findPolicy(ctx, name, id)
		return err
	})
	return policy, err
}

// policyFinder finds the last policy of a keyspace's tenant in the saved catalogs of an account.
type policyFinder struct{ account *contents.Account }

// findPolicy does the work of FindTerms.
func (f policyFinder) findPolicy(ctx context.Context, name string, group wire.GroupID) (policy Terms, err error) {
	if errors.Is(f.account.NoCatalog, contents.ErrNoCatalog) {
		return policy, fmt.Errorf("%w: the catalog is missing", contents.ErrNoMoment)
	} else if err := f.account.CatalogFault(); err != nil {
		return policy, err
	}

	id := records.HistoryID{Name: name, Group: group}
	policy, isRecorded, err := f.recordedPolicy(ctx, id)
	if err == nil && !isRecorded {
		policy, err = f.restrictedPolicyWithoutTenure(ctx, id)
	}
	if err == nil {
		err = f.checkLastOwner(ctx, id, &policy.Provenance)
	}
	if err != nil {
		return Terms{}, err
	}
	policy.Revoked = certauth.RevocationsToRestore(f.account.Newest.View, name)
	return policy, nil
}

// checkLastOwner clears p.LastBelow if the name had a later owner than id, whose data is purged.
// Only a reservation that does not know its tenant goes by LastBelow.
func (f policyFinder) checkLastOwner(ctx context.Context, id records.HistoryID, p *catalog.Provenance) error {
	_, isTaken := f.account.Newest.Keyspace(id.Name)
	if p.LastBelow == 0 || isTaken || f.account.Newest.Reservation(id.Name).Lineage != 0 {
		return nil
	}
	row, err := f.account.LastRow(ctx, id)
	if err != nil {
		return err
	}
	later, err := laterWithoutData(ctx, f.account, id.Name, &row)
	if later.Name != "" && later.LineageID(f.account.Reader.Cluster()) != p.Lineage {
		p.LastBelow = 0
	}
	return err
}

// lastPolicy returns the last policy of an owner's tenant, without the revocations. isRecorded is
// as in recordedPolicy.
func (f policyFinder) lastPolicy(ctx context.Context, id records.HistoryID) (policy Terms, isRecorded bool, err error) {
	policy, isRecorded, err = f.recordedPolicy(ctx, id)
	if err == nil && !isRecorded {
		policy, err = f.policyWithoutTenure(ctx, id)
	}
	return policy, isRecorded, err
}

// recordedPolicy is lastPolicy for an owner that owned its name at upgrade level 9. isRecorded is
// false for any other.
func (f policyFinder) recordedPolicy(ctx context.Context, id records.HistoryID) (_ Terms, isRecorded bool, _ error) {
	if !f.account.HasTenures() {
		return Terms{}, false, nil
	}
	row, err := f.account.LastRow(ctx, id)
	if err != nil || !row.HasAccess() {
		return Terms{}, false, err
	}
	row, err = f.lastRowOfTenant(ctx, id.Name, row)
	if err != nil {
		return Terms{}, false, err
	}
	// Unlike a tenure, the row of a live keyspace may have changed in a catalog that is lost.
	if row.Last.Order == 0 && row.Next.View != nil {
		if err := f.account.Reader.CheckNoneLostBetween(row.In, row.Next); err != nil {
			return Terms{}, false, err
		}
	}

	view, g := row.AsItWas()
	return f.termsOf(view, &g, cmp.Or(row.Last.Ended, row.In.SavedAt)), true, nil
}

// lastRowOfTenant returns the row of the last keyspace that owned name as the tenant of first. That
// may be first itself.
func (f policyFinder) lastRowOfTenant(
	ctx context.Context,
	name string,
	first contents.SavedRow,
) (contents.SavedRow, error) {
	if first.HasNameStill() {
		return first, nil
	}
	last, tenant := first, first.TenantID(f.account.Reader.Cluster())
	later := f.possibleLaterOwners(records.HistoryID{Name: name, Group: first.ID})
	// A catalog must have each keyspace that followed one of the tenant's, and may be its own.
	isNeeded := map[wire.GroupID]bool{}
	need := func(row *contents.SavedRow) {
		if next := row.Last.Next; row.Last.NextIsSuccessor && !isNeeded[next] {
			isNeeded[next] = true
			later = append(later, next)
		}
	}
	need(&first)
	for ; len(later) > 0; later = later[1:] {
		id := records.HistoryID{Name: name, Group: later[0]}
		isNewerThanCatalog := contents.OwnershipOf(f.account.Newest.View, id) == contents.LaterOwner
		row, err := f.account.LastRow(ctx, id)
		switch {
		case err != nil:
			return contents.SavedRow{}, err
		case row.Name == "" && (isNeeded[id.Group] || isNewerThanCatalog):
			return contents.SavedRow{}, noSavedRow(id)
		case row.HasAccess() && row.TenantID(f.account.Reader.Cluster()) == tenant && row.Rank() > last.Rank():
			last = row
			need(&row)
		}
	}
	return last, nil
}

// possibleLaterOwners returns the groups that may have owned the name after the owner id. Either
// their position among the histories or their ids may say so, since a clock can be wrong.
func (f policyFinder) possibleLaterOwners(id records.HistoryID) (later []wire.GroupID) {
	isPast := false
	for _, history := range f.account.HistoriesOf(id.Name) {
		if other := history.ID().Group; isPast || other > id.Group {
			later = append(later, other)
		}
		isPast = isPast || history.ID() == id
	}
	for g := range f.account.Newest.Live() {
		if g.OwnName() == id.Name && g.ID != id.Group && !slices.Contains(later, g.ID) {
			later = append(later, g.ID)
		}
	}
	return later
}

// termsOf returns the policy that the keyspace g had in view, up to the time saved.
func (f policyFinder) termsOf(view *catalog.View, g *catalog.Group, saved int64) Terms {
	provenance := g.Provenance(f.account.Reader.Cluster())
	isLater := func(history *contents.History) bool { return history.ID().Group > g.ID }
	if !slices.ContainsFunc(f.account.HistoriesOf(g.OwnName()), isLater) {
		provenance.LastBelow = f.account.Newest.NextGroupID()
	}
	return Terms{
		Policy: g.Policy(f.account.Reader.Cluster()),
		Saved:  contents.TimeAt(saved),
		Shared: certauth.Shared(view, g),
		Routes: certauth.Routes(view, g),

		Provenance: provenance,
	}
}

func noSavedRow(id records.HistoryID) error {
	return fmt.Errorf("%w: no saved catalog has keyspace %s as group %d", contents.ErrNoMoment, id.Name, id.Group)
}
