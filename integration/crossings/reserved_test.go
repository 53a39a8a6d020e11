//go:build integration

package crossings

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/keyspacerestore"
)

// The operator reads no warning, and tries to give a used name without any step. The record of the
// occupants says whether that must succeed or be refused. Only a refusal leads to `keyspace reuse`.

// The ways of giving a name.
const (
	byCreate      = "create"
	byApply       = "apply"
	byLibrary     = "create in process"
	byImport      = "import"
	byCopy        = "copy"
	byFile        = "restore a file"
	byRestore     = "restore"
	inPlace       = "restore in place"
	byFollow      = "follow"
	byFollowAnew  = "follow --anew"
	byDeclaration = "a standby's copy"
)

// ruling is what the model demands of a command.
type ruling int

const (
	mustPass ruling = iota
	mustRefuse
	// eitherWay is for what the record has forgotten, and for what the manual leaves open.
	eitherWay
)

// reservation is the record of a name since it was last free. It is zero for one never used before.
type reservation struct {
	// others is the ruling on all tenants but holder.
	others ruling
	// holder is the occupant that the name is reserved for, or nil if the model does not know it.
	holder *occupant
}

func (w *crossing) reserve(name string, others ruling, holder *occupant) {
	w.reserved[name] = reservation{others, holder}
}

// isUnused reports whether a name has had no tenant before the present one, if it has one.
func (w *crossing) isUnused(k *tenant) bool { return w.reserved[k.name] == reservation{} }

// rulingOnNew says whether a new tenant gets a free name.
func (w *crossing) rulingOnNew(k *tenant) ruling { return w.reserved[k.name].others }

// rulingOn says whether the data of o gets a free name. o is nil if the model does not know it.
func (w *crossing) rulingOn(k *tenant, o *occupant) ruling {
	r := w.reserved[k.name]
	switch {
	case r.others != mustRefuse:
		return w.rulingOnNew(k)
	case o == nil || r.holder == nil:
		return eitherWay
	case o == r.holder:
		return mustPass
	}
	return mustRefuse
}

// rulingOnLast says whether a free name gets its last keyspace back from the backup.
func (w *crossing) rulingOnLast(k *tenant) ruling {
	switch {
	case w.reserved[k.name].others != mustRefuse:
		return w.rulingOnNew(k)
	case k.previous == nil && k.saved == nil: // the backup may not know whose that was
		return eitherWay
	}
	return mustPass
}

// rulingOnCopy says whether a name may get a copy of its twin.
func (w *crossing) rulingOnCopy(k *tenant) ruling {
	original := w.twin(k).occupant
	switch {
	case !k.exists():
		return w.rulingOn(k, original)
	case k.occupant == nil || original == nil:
		return eitherWay
	case k.occupant == original:
		return mustPass
	}
	return mustRefuse
}

// isForAnother reports whether a command for a name was refused because of that name's tenant, and
// the error has the way out.
func isForAnother(name string, err error) bool {
	_, isOtherTenant := errors.AsType[*keyspacerestore.OtherTenantError](err)
	return isOtherTenant || err != nil && strings.Contains(err.Error(), "`flotilla keyspace reuse "+name)
}

// isRefused gives a command that a name's tenant may stand in the way of. A refusal must be
// allowed, and must change nothing.
func (w *crossing) isRefused(k *tenant, way string, due ruling, give func() error) bool {
	// The nodes have a host for each name, so a new tenant needs the command for an unused one too.
	if !k.exists() && w.isUnused(k) && way != byFile {
		due = eitherWay
	}
	before := w.footprint()
	err := give()
	if due == mustPass || !isForAnother(k.name, err) {
		w.must(err)
		w.notePassed(k, way, due)
		return false
	}
	w.note("(refused: %.60v)", err)
	w.checkUnchanged(before, err)
	w.reused[way+refusedSuffix] += weightIf(due == mustRefuse, 1)
	return true
}

// notePassed records that a name has been given. If it must not have been, the name's clients so
// far are not meant for its new keyspace. The seed then goes on until those have tried to read.
func (w *crossing) notePassed(k *tenant, way string, due ruling) {
	if due == mustRefuse {
		w.turnovers[k.name]++
		w.wronglyPassed = fmt.Errorf("%s is another tenant's name, and %q was not refused", k.name, way)
	}
	if due == mustPass && !k.exists() && w.reserved[k.name].others == mustRefuse {
		w.reused[way+returnedSuffix]++
	}
}

// giveName gives a command that makes a keyspace under a free name. If that is refused, the
// operator runs `keyspace reuse`, and it must then succeed.
func (w *crossing) giveName(
	k *tenant,
	way string,
	due ruling,
	give func() (flotilla.GroupID, error),
) (group flotilla.GroupID) {
	try := func() (err error) {
		group, err = give()
		return err
	}
	// Otherwise the mishap of a step would always meet the command that is refused.
	dice, isDisturbed, disturbedAt := w.dice('n'), w.disturbsNext, 0
	if due == mustRefuse {
		disturbedAt = pick(dice, 0, 1, 2, 2, 2)
	}

	w.disturbsNext = isDisturbed && disturbedAt == 0
	if w.isRefused(k, way, due, try) {
		w.disturbsNext = isDisturbed && disturbedAt == 1
		w.reuse(k, dice.IntN(4) == 0 || w.isUnused(k))
		w.disturbsNext = isDisturbed && disturbedAt == 2
		w.must(try())
	}
	return group
}

// reuse is `keyspace reuse`.
func (w *crossing) reuse(k *tenant, keepsCertificates bool) {
	w.note("(reuse --keep-certificates=%t)", keepsCertificates)
	var reused ops.Reused
	w.must(w.give(func(ctx context.Context, c *client.Client) (err error) {
		reused, err = ops.ReuseName.Call(ctx, c, ops.ReuseRequest{Keyspace: k.name, KeepCertificates: keepsCertificates})
		return err
	}))
	if reused.IsUnknown && w.reserved[k.name].others == mustRefuse {
		w.failf("the cluster has no trace of the reserved name %s", k.name)
	}
	w.noteReuse(k, keepsCertificates || reused.IsUnknown)
}

func (w *crossing) noteReuse(k *tenant, keepsCertificates bool) {
	w.reserve(k.name, mustPass, nil)
	if !keepsCertificates {
		w.turnovers[k.name]++
		w.noteRevoked(k, true)
		w.restrictUndoing(k.name, mustRefuse)
	}
	w.awaitCatalog()
}

// restrictUndoing changes the ruling on undoing the revocation of a name, unless that is final.
func (w *crossing) restrictUndoing(name string, to ruling) {
	if r := w.revoked[name]; r.isCertain && r.undoing != mustRefuse {
		r.undoing = to
		w.revoked[name] = r
	}
}

// rulingOnUndoing says whether a revocation of a name that is made now can be undone.
func (w *crossing) rulingOnUndoing(k *tenant) ruling {
	last, isRevoked := w.revoked[k.name]
	switch {
	case last.isCertain:
		return mustRefuse
	case isRevoked || w.wasDisturbed: // a command that is repeated revokes twice
		return eitherWay
	case k.exists() && !w.isUnused(k): // it may have a former tenant's certificates
		return eitherWay
	}
	return mustPass
}

// unrevoke is `cert unrevoke keyspace:NAME`.
func (w *crossing) unrevoke(k *tenant) {
	w.note("%s", k.name)
	due := w.revoked[k.name].undoing
	if w.other != nil { // a standby copies revocations, and narrows its own
		due = eitherWay
	}
	err := w.give(func(ctx context.Context, c *client.Client) error {
		return c.Unrevoke(ctx, catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: k.name})
	})
	if due != mustPass && outcomeOf(err) == declined {
		w.note("(refused: %.60v)", err)
		w.reused[revocationStayed] += weightIf(due == mustRefuse, 1)
		return
	}
	w.must(err)
	if due == mustRefuse {
		w.wronglyPassed = fmt.Errorf("a revocation of %s that is final was undone", k.name)
	}
	w.noteRevoked(k, false)
}

// copyNextTenant sets a keyspace aside, so that its name gets a copy of the twin.
func (w *crossing) copyNextTenant(k *tenant) {
	w.setAside(k)
	if !w.covers(k.name) {
		w.follow(k)
		return
	}
	time.Sleep(2 * mirrorRound) // the same tenant needs no further step
	w.eventually(time.Second, w.noteLinks)
	if !k.exists() {
		w.reuse(k, false)
	}
}
