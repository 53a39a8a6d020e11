package steward

import (
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// Revoke makes all nodes refuse the certificates that r covers, and close the connections that have
// shown them. They may be from the cluster's CA, or from a CA that a keyspace trusts.
//
// A revocation is an entry in the catalog. It covers either one certificate, or all certificates
// that were issued for a keyspace's name up to its time At. The catalog has a list with a limited
// number of places for revocations. Those of keyspaces' names are in a separate, larger table.
// Package certauth also keeps records of its own in the list, such as the names of deleted
// keyspaces. These take up places, but revoke nothing.
//
// The caller must set r.Kind and r.Name. r.Until is when the certificates expire, and zero stands
// for the expiry of the cluster's CA. A certificate that is issued after the call has returned
// stays valid.
//
// If the certificate is known to be that of a node in the cluster, the call is refused with
// CodeUnsafe, and the node must be removed first. The call is safe to repeat.
//
// It is for an operator's request only, because it corrects an earlier revocation of the name that
// lies in the future (correction.go).
func (a *Admin) Revoke(ctx context.Context, r catalog.Revocation) error {
	if r.Kind == catalog.RevokedKeyspace {
		return a.revokeAndCorrect(ctx, r)
	}
	return a.revokeUpToNow(ctx, r)
}

// RevokeName is Revoke for the certificates of a keyspace, but never revokes less than before.
func (a *Admin) RevokeName(ctx context.Context, r catalog.Revocation) error {
	// A live keyspace with a used name may have got it from another tenant, without a revocation.
	v := a.s.cfg.Meta.View()
	_, isLive := v.Keyspace(r.Name)
	r = r.Final()
	if !isLive || !v.HadTenant(r.Name) {
		r.Note = catalog.UndoableNote // The catalog clears it unless this is the name's first.
	}
	return a.revokeUpToNow(ctx, r)
}

// revokeForGood is Revoke for the certificates of a name that passes to another tenant.
func (a *Admin) revokeForGood(ctx context.Context, name string) error {
	return a.revokeUpToNow(ctx, catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: name})
}

func (a *Admin) revokeUpToNow(ctx context.Context, r catalog.Revocation) error {
	// Ask for the latest possible time. storeRevocation turns a time in the future into now.
	r.At = math.MaxUint64
	return a.storeRevocation(ctx, r)
}

// RepeatRevocation is like Revoke, but for a revocation that was made earlier, and is read from a
// backup. It keeps the time r.At, so the certificates that a keyspace has got since then stay
// valid. A time in the future counts as now. It is exported for flotilla's own packages.
func (a *Admin) RepeatRevocation(ctx context.Context, r catalog.Revocation) error {
	if stored, _ := a.s.cfg.Meta.View().FindRevocation(r.Kind, r.Name); stored.Corrects(r) {
		r.At = stored.At
	}
	return a.storeRevocation(ctx, r.Final())
}

func (a *Admin) storeRevocation(ctx context.Context, r catalog.Revocation) error {
	if err := r.Validate(); err != nil {
		return badRequest("%v", err)
	}
	if err := a.CheckMayAct(ctx); err != nil {
		return err
	}

	now := time.Now()
	r.At = min(r.At, uint64(now.Unix()))
	// Origin is set only in a revocation that a standby cluster has copied from another. This one
	// counts as the cluster's own.
	r.Origin = 0
	if r.Until == 0 {
		for _, ca := range a.s.cfg.TLS.Current().CAs {
			r.Until = max(r.Until, uint64(ca.NotAfter.Unix()))
		}
	}

	if err := a.revokeAll(ctx, []catalog.Revocation{r}); err != nil {
		return err
	}

	// Wait for the next second before returning. A certificate's time has only whole seconds, so
	// one that the caller issued in this second would be revoked too.
	if r.Kind == catalog.RevokedKeyspace {
		// The revocation holds even if the wait is interrupted.
		_ = syncutil.Sleep(ctx, time.Until(time.Unix(int64(r.At)+1, 0)))
	}
	return nil
}

// revokeAll stores revocations. Every revocation goes through it: those of an operator, and those
// that a restore, a recovery or a standby repeats. They are proposed as one batch, because a new
// standby copies those of all tenants that its source has ever had.
//
// A revocation that would shut out a node is left out. revokeAll stores the others, and then
// returns the reason.
func (a *Admin) revokeAll(ctx context.Context, list []catalog.Revocation) (leftOut error) {
	var changes []catalog.Change
	for _, r := range list {
		if err := a.checkNotNodeCertificate(ctx, r); err != nil {
			leftOut = err
			continue
		}
		changes = append(changes, catalog.Revoke{Revocation: r})
	}
	if len(changes) == 0 {
		return leftOut
	}

	results, err := a.s.proposeAll(ctx, changes)
	if err != nil {
		return err
	}
	for _, result := range results {
		if result.Outcome.Refused() {
			return revocationRefusal(result)
		}
	}
	return leftOut
}

// revocationRefusal returns the error for a refused catalog.Revoke. r.Value is the limit that was
// reached, or 0 if there was another reason. That limit is either the length of the list of
// revocations, or the size in bytes of the separate table for the revocations of keyspaces.
func revocationRefusal(r catalog.Result) error {
	switch r.Value {
	case 0:
		return conflictError("%v", r.Outcome)
	case catalog.MaxRevocations:
		return errRevocationListFull
	}
	return conflictError(
		"the revocations of keyspaces take all of their %d MiB: revoke the certificates by file or serial, "+
			"or `flotilla cert unrevoke` names that `flotilla cert revoked` says can be undone",
		r.Value>>20,
	)
}

// checkSpareRevocations returns an error if no more than reservedRevocations places are free in the
// list of revocations. Routine work must leave those, so that a leaked certificate can still be
// revoked.
func checkSpareRevocations(v *catalog.View) error {
	if f := v.Usage(time.Now()).Revocations; f.Limit-f.Used <= reservedRevocations {
		return conflictError("the last %d of %d revocations are kept for `flotilla cert revoke`: %s",
			reservedRevocations, f.Limit, fullListAdvice)
	}
	return nil
}

// CheckRoomToRevokeName is called before a keyspace is deleted and its name revoked. It returns an
// error if that revocation would use the space that is kept for revoking leaked certificates. A
// name that is revoked already needs no more space.
func CheckRoomToRevokeName(v *catalog.View, name string) error {
	if _, found := v.FindRevocation(catalog.RevokedKeyspace, name); found {
		return nil
	}
	if f := v.Usage(time.Now()).RevokedNames; f.Used >= f.Limit {
		return conflictError(
			"the revocations of keyspaces take %d MiB, and the rest is kept for `flotilla cert revoke`: "+
				"`flotilla cert unrevoke` deleted names that `flotilla cert revoked` says can be undone",
			f.Limit>>20,
		)
	}
	return nil
}

// checkNotNodeCertificate returns an error if r revokes the certificate of a node in the cluster,
// because that node's groups might lose their quorum.
func (a *Admin) checkNotNodeCertificate(ctx context.Context, r catalog.Revocation) error {
	id, isCopy := r.Node, r.Origin != 0
	if isCopy {
		id = wire.NoNode // r.Node is a node of the cluster that has made the revocation.
	}
	if id == wire.NoNode && r.Kind == catalog.RevokedSerial && a.s.cfg.NodeOfSerial != nil {
		id = a.s.cfg.NodeOfSerial(r.Name)
	}
	if id == wire.NoNode {
		return nil
	}
	if err := a.s.cfg.Meta.CatchUp(ctx); err != nil {
		return err
	}

	v := a.s.cfg.Meta.View()
	n, known := v.Topology.Find(id)
	if n.State == catalog.NodeRemoved || !known {
		return nil
	}
	if isCopy {
		return &wire.Error{
			Code: wire.CodeUnsafe,
			Detail: fmt.Sprintf("the source has revoked the certificate of node %d of this cluster: "+
				"issue a new one with `flotilla cert node`, and restart that node", id),
		}
	}
	return &wire.Error{
		Code: wire.CodeUnsafe,
		Detail: fmt.Sprintf("this is a certificate of node %d, which is not removed: "+
			"run `flotilla member remove %[1]d` first", id),
	}
}

// Unrevoke removes the revocation with the Kind and Name of r. It is safe to repeat. The revocation
// of a keyspace is refused with CodeUnsafe unless it CanBeUndone.
func (a *Admin) Unrevoke(ctx context.Context, r catalog.Revocation) error {
	v, err := a.viewToPlanFrom(ctx)
	if err != nil {
		return err
	}
	if err := checkCanBeUndone(v, r); err != nil {
		return err
	}

	// The revocation may be the only trace of a deleted keyspace's name, which must not be
	// forgotten. So first add a record of that name. That fails with errRevocationListFull if the
	// list of revocations has no place for the record.
	var keepName []catalog.Change
	err = a.proposePlanned(ctx, func(v *catalog.View) []catalog.Change {
		keepName = certauth.BeforeUnrevoke(v, r)
		return keepName
	})
	full := err == errRevocationListFull // errors.Is would match every error with the same code
	if err != nil && !full {
		return err
	}

	err = a.decideAndPropose(ctx, func(v *catalog.View) (catalog.Change, error) {
		if _, found := v.FindRevocation(r.Kind, r.Name); !found {
			return nil, nil
		}
		return catalog.Unrevoke{Kind: r.Kind, Name: r.Name}, checkCanBeUndone(v, r)
	})
	if err != nil || !full {
		return err
	}
	// The list was too full to record the deleted keyspace's name. Try again, in the place that the
	// revocation has freed.
	return a.proposePlanned(ctx, func(*catalog.View) []catalog.Change { return keepName })
}

// checkCanBeUndone refuses to remove a revocation that may keep out more than an operator has
// meant.
func checkCanBeUndone(v *catalog.View, r catalog.Revocation) error {
	stored, found := v.FindRevocation(r.Kind, r.Name)
	if !found || stored.CanBeUndone() {
		return nil
	}
	return &wire.Error{Code: wire.CodeUnsafe, Detail: fmt.Sprintf(
		"the revocation of %s may also cover certificates that were revoked earlier, or a former tenant's certificates: "+
			"issue new ones with `flotilla cert client --keyspace %s`%s",
		r, r.Name, certauth.FutureNote(r.Name, stored.At))}
}

// Revocations returns the revocations whose certificates have not expired, sorted. It sees every
// change that was acknowledged before the call.
func (a *Admin) Revocations(ctx context.Context) ([]catalog.Revocation, error) {
	if err := a.s.cfg.Meta.CatchUp(ctx); err != nil {
		return nil, err
	}
	return revocationsForClient(slices.Clone(a.s.cfg.Meta.View().Revocations())), nil
}

// RevocationsInUse is like Revocations, but may leave out the revocations of deleted keyspaces,
// except those named in deleted. So its cost does not grow with the number of keyspaces that have
// ever been deleted.
func (a *Admin) RevocationsInUse(ctx context.Context, deleted ...string) ([]catalog.Revocation, error) {
	if err := a.s.cfg.Meta.CatchUp(ctx); err != nil {
		return nil, err
	}
	v := a.s.cfg.Meta.View()
	list := slices.Clone(v.ClusterAccess().Revoked)
	names := slices.Clone(deleted)
	for _, k := range v.Keyspaces() {
		names = append(names, k.Name)
	}
	for _, name := range names {
		if r, found := v.FindRevocation(catalog.RevokedKeyspace, name); found {
			list = append(list, r)
		}
	}
	slices.SortFunc(list, catalog.Revocation.Compare)
	return revocationsForClient(slices.Compact(list)), nil
}

// revocationsForClient prepares a list of revocations for a client, in place. It drops the expired
// ones, and the records of package certauth.
func revocationsForClient(list []catalog.Revocation) []catalog.Revocation {
	now := uint64(time.Now().Unix())
	list = slices.DeleteFunc(list, func(r catalog.Revocation) bool {
		return r.Until < now || certauth.IsRecord(r)
	})
	for i := range list {
		list[i].Origin = 0 // it concerns only the copying between clusters
	}
	return list
}
