package steward

import (
	"context"
	"crypto/x509"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/raft/wire"
)

// A client's certificate from a tenant's CA names no keyspace. If the keyspaces shop and shop-test
// both trust that CA, something must decide which of them serves a client that names neither. So
// the catalog has a binding for each CA: the keyspace in which its clients land, that is, by which
// they are served.
//
// This file keeps the bindings up to date when a keyspace trusts a CA, withdraws its trust or is
// deleted, so that clients never land in another tenant's keyspace. In each case a function of
// package certauth plans the changes from a view of the catalog, and proposePlanned proposes them.
//
// Bindings are stored as special entries in the catalog's list of revocations. So they count
// against the limit of that list, and a change of type catalog.Revoke may be either a real
// revocation or a binding.

// fullListAdvice is the advice in error messages on how to shorten the list of revocations.
const fullListAdvice = "`flotilla cert unrevoke` those whose certificates have expired, " +
	"finalize an upgrade that is pending, or distrust CAs that are no longer used"

var errRevocationListFull = conflictError(
	"the cluster keeps %d revocations and bindings of CAs at most: %s; `flotilla keyspace suspend` still works",
	catalog.MaxRevocations,
	fullListAdvice,
)

// MoveClients makes the named keyspace trust cas, as TrustAuthorities does, and also binds those
// CAs to it. From then on, their clients that name no keyspace land in this one, wherever they
// landed before. The call is safe to repeat.
func (a *Admin) MoveClients(ctx context.Context, name string, cas ...*x509.Certificate) error {
	return a.trustAndChoose(ctx, name, name, cas)
}

// ClearHome makes the named keyspace trust cas, and binds those CAs to no keyspace. From then on,
// their clients are refused unless they name one. The call is safe to repeat.
func (a *Admin) ClearHome(ctx context.Context, name string, cas ...*x509.Certificate) error {
	return a.trustAndChoose(ctx, name, "", cas)
}

// trustAndChoose makes the keyspace name trust cas, and then binds them to home. In the other
// order, a trust that fails would leave their clients bound to a keyspace that refuses them.
func (a *Admin) trustAndChoose(ctx context.Context, name, home string, cas []*x509.Certificate) error {
	if err := a.trust(ctx, name, cas, a.bindBeforeTrust); err != nil {
		return err
	}
	for _, ca := range cas {
		err := a.proposePlanned(ctx, func(v *catalog.View) []catalog.Change {
			return certauth.Choose(v, home, ca)
		})
		if err != nil {
			return err
		}
		if err := a.s.cfg.Meta.CatchUp(ctx); err != nil {
			return err
		}
		// Read the binding back, because a concurrent call may have moved the same CA.
		b, _ := certauth.Find(a.s.cfg.Meta.View(), certauth.IDOf(ca))
		isAsChosen := b.LeadsTo(home) || (home == "" && !b.HasHome())
		if !isAsChosen {
			return conflictError("the clients of %.100q were moved to another keyspace at the same time", ca.Subject)
		}
	}
	return nil
}

// ForgetKeyspaceName makes the cluster forget that a deleted keyspace had this name. Until then,
// clients that dial that keyspace's host name are refused. Afterwards they land where they would if
// the keyspace had never existed, which may be in another keyspace. Revocations stay. The call is
// safe to repeat.
func (a *Admin) ForgetKeyspaceName(ctx context.Context, name string) error {
	if err := catalog.CheckKeyspaceName(name); err != nil {
		return badRequest("%v", err)
	}
	if err := a.s.cfg.Meta.CatchUp(ctx); err != nil {
		return err
	}
	if _, exists := a.s.cfg.Meta.View().NameOwner(name); exists {
		return conflictError("keyspace %s exists: only the name of a deleted keyspace can be forgotten", name)
	}
	if err := checkSpareRevocations(a.s.cfg.Meta.View()); err != nil {
		return err
	}
	return a.proposePlanned(ctx, func(v *catalog.View) []catalog.Change { return certauth.Forget(v, name) })
}

// proposePlanned proposes, in order, the changes that plan returns for the current catalog.
func (a *Admin) proposePlanned(ctx context.Context, plan func(*catalog.View) []catalog.Change) error {
	v, err := a.viewToPlanFrom(ctx)
	if err != nil {
		return err
	}
	return a.proposeInOrder(ctx, plan(v))
}

// viewToPlanFrom returns the catalog, once this node's copy is up to date. It fails if this node
// lags behind the newest leadership of group 0.
func (a *Admin) viewToPlanFrom(ctx context.Context) (*catalog.View, error) {
	if err := a.CheckMayAct(ctx); err != nil {
		return nil, err
	}
	if err := a.s.cfg.Meta.CatchUp(ctx); err != nil {
		return nil, err
	}
	return a.s.cfg.Meta.View(), nil
}

// proposeInOrder proposes each of changes to the list of revocations once the one before it has
// been made.
func (a *Admin) proposeInOrder(ctx context.Context, changes []catalog.Change) error {
	for _, c := range changes {
		result, err := a.s.propose(ctx, c)
		if err != nil {
			return err
		}
		if result.Outcome.Refused() {
			return revocationRefusal(result)
		}
	}
	return nil
}

// bindUnlessShared is bindBeforeTrust, but refuses CAs whose clients another keyspace accepts too,
// unless an operator has chosen where they go.
func (a *Admin) bindUnlessShared(ctx context.Context, name string, cas []*x509.Certificate) error {
	v, err := a.viewToPlanFrom(ctx)
	if err != nil {
		return err
	}
	unchosen := certauth.SharingIn(v).Unchosen(name, cas...)
	if refusal := certauth.Refusal(name, unchosen); refusal != "" {
		return conflictError("%s", refusal)
	}
	if err := a.bindBeforeTrust(ctx, name, cas); err != nil {
		return err
	}

	// Two keyspaces may get this far with the same new CA. The log has made one of them its home.
	v, err = a.viewToPlanFrom(ctx)
	if err == nil && certauth.HasLostRace(v, name, unchosen, cas) {
		return conflictError("%s", certauth.Refusal(name, certauth.SharingIn(v).Unchosen(name, cas...)))
	}
	return err
}

// bindBeforeTrust stores the bindings of CAs that a keyspace is about to trust. Once there are many
// bindings, it refuses one that would take a place that is kept for revoking leaked certificates.
func (a *Admin) bindBeforeTrust(ctx context.Context, name string, cas []*x509.Certificate) error {
	for _, ca := range cas {
		v, err := a.viewToPlanFrom(ctx)
		if err != nil {
			return err
		}
		changes := certauth.BeforeTrust(v, name, ca)
		if len(changes) > 0 && certauth.HasManyBindings(v) {
			err = checkSpareRevocations(v)
			if err != nil {
				return err
			}
		}
		err = a.proposeInOrder(ctx, changes)
		if err != nil {
			return err
		}
	}
	return nil
}

// bindBeforeDistrust stores the bindings that keep the clients of keyspace id from landing in
// another keyspace. Call it before the keyspace is deleted or withdraws trust, and after catching
// up with group 0.
func (a *Admin) bindBeforeDistrust(ctx context.Context, id wire.GroupID) error {
	plan := func(v *catalog.View) []catalog.Change {
		g, _ := v.FindGroup(id)
		return certauth.BeforeDistrust(v, &g)
	}
	if len(plan(a.s.cfg.Meta.View())) == 0 {
		return nil
	}
	return a.proposePlanned(ctx, plan)
}

// BeforeDelete prepares the deletion of keyspace id. It calls bindBeforeDistrust. If a Keyspace
// resource of Kubernetes still uses the keyspace, it also records that fact, as another special
// entry in the list of revocations. If the list is full, the deletion goes ahead without this
// record.
func (a *Admin) BeforeDelete(ctx context.Context, id wire.GroupID) error {
	if err := a.bindBeforeDistrust(ctx, id); err != nil {
		return err
	}
	plan := func(v *catalog.View) []catalog.Change {
		g, _ := v.FindGroup(id)
		return certauth.BeforeDelete(v, &g)
	}
	if len(plan(a.s.cfg.Meta.View())) == 0 {
		return nil
	}
	// Ignore errRevocationListFull. Compare with !=, because errors.Is would match every error with
	// the same code.
	if err := a.proposePlanned(ctx, plan); err != errRevocationListFull {
		return err
	}
	return nil
}
