package steward

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/format/property"
	"flotilla/internal/format/stage"
	"flotilla/internal/util/inner"
	"flotilla/raft/wire"
)

// swapTimeout bounds the last step of a restore, which goes on even if its caller has left.
const swapTimeout = 30 * time.Second

// RestoreOptions configure Admin.RestoreKeyspace, which creates a keyspace from a saved copy.
//
// A restore can replace an existing keyspace. It then builds a new group, the "successor", under a
// temporary name, while the old keyspace goes on serving. One command of the catalog, the "swap",
// then gives the name to the successor. The old keyspace is renamed, and deleted a day later.
type RestoreOptions struct {
	// State says that the input is a stream of package internal/format/state rather than a snapshot
	// of etcd.
	State bool
	// Quota is in bytes. If it is 0, a state keeps its own quota, and a snapshot of etcd gets the
	// quota of the keyspace that it replaces, or the default.
	Quota int64
	// Bump is added to the saved revision. The history is then compacted at the new revision.
	Bump int64
	// Replace lets the result take the place of the keyspace with that name. That keyspace need not
	// have a majority, or exist at all. The revision rises above every revision that the name has
	// had, so every watcher has to list again.
	Replace bool
	// Renumber replaces revisions of more than 14 digits with shorter ones in the same order.
	// Clients written in Lua round such long numbers. The revision then falls even with Replace, so
	// all clients of the keyspace must be restarted.
	Renumber bool
	// Recover says that the input is the latest state of a keyspace that has lost its quorum, or
	// that is missing from the cluster's catalog. The keyspace then keeps the saved link, which is
	// its record of a source that it follows or has followed. If it still follows that source, it
	// keeps its revisions too. Recover needs State and Replace. The group that had the name must
	// have lost its quorum permanently, and is deleted.
	Recover bool
	// For is set by `flotilla cluster recover`, to the state for which it has planned a restore
	// with Recover. The restore is refused in any other state.
	For ops.LostState
	// Free and Over say for what a restore with Replace was confirmed: for a name that no keyspace
	// had, or for the keyspace that was then the group Over. It is refused if the name has since
	// been taken, or has passed to another tenant. Without either, it replaces any keyspace.
	Free bool
	Over wire.GroupID
	// Policy, unless it is nil, comes to the keyspace together with its name. It needs Replace. A
	// setting that the present nodes cannot meet is left out.
	Policy *catalog.Policy
	// Provenance says whose data the input is. It decides whether the keyspace may have a name that
	// is reserved. Without it, the input is that of Policy.Tenant, or else of a new tenant.
	Provenance *catalog.Provenance
}

// FullProvenance returns o.Provenance, completed by what the other options say. It is exported for
// package server/keyspaces.
func (o RestoreOptions) FullProvenance() (p catalog.Provenance) {
	if o.Provenance != nil {
		p = *o.Provenance
	}
	if p.Tenant == 0 && o.Policy != nil {
		p.Tenant, p.Lineage = o.Policy.Tenant, o.Policy.Tenant
	}
	p.Restores = p.Restores || o.Replace
	// A recovery brings back the name's last holder, of which the surviving catalog may not know.
	p.OtherTenant = p.OtherTenant || o.Recover
	return p
}

// CheckHolder fails if the restore was confirmed for another holder of the name than old, which is
// 0 for none. It is exported for package server/keyspaces.
func (o RestoreOptions) CheckHolder(v *catalog.View, old wire.GroupID) error {
	seen, _ := v.FindGroup(o.Over)
	isSameTenant := old == o.Over || (old != 0 && seen.Name != "" && v.TenantOf(old) == v.TenantOf(o.Over))
	switch {
	case v.StageOf(old).IsSetAside():
		return errors.New("a keyspace that is set aside never changes: restore under another name with --as, or resume it first")
	case o.Free && old != 0:
		return errors.New("another keyspace has got the name since the restore was confirmed: " + lookAgain)
	case o.Over != 0 && !isSameTenant:
		return errors.New("the keyspace for which the restore was confirmed has lost its name since: " + lookAgain)
	}
	return nil
}

const lookAgain = "look at it, and repeat the command if you still want to"

// Restorer is all that the steward asks of the keyspaces beyond EtcdFiles. Package server/keyspaces
// implements it, in the value that it supplies as the node's EtcdFiles.
type Restorer interface {
	// These four do the work of Admin's methods with the same names.
	RestoreKeyspace(ctx context.Context, name string, r io.Reader, o RestoreOptions) (Imported, error)
	CopyKeyspace(ctx context.Context, from wire.GroupID, name string, revision int64) (Imported, error)
	ExportRemains(ctx context.Context, id wire.GroupID, w io.Writer) (revision int64, err error)
	HashKeyspace(ctx context.Context, id wire.GroupID) (StateHash, error)

	// SealForRemoval seals a keyspace for no successor, if it has a quorum, so that none takes the
	// name while it is deleted or set aside. It first waits briefly for the end of another seal,
	// and fails if that stays. lift undoes the seal, if the keyspace still has its name.
	SealForRemoval(wire.GroupID) (lift func(), _ error)
	// Retire stops the writes of a keyspace that is set aside, by a command in its own log, and
	// reports whether it has. Retired reports whether the keyspace confirms that.
	Retire(context.Context, wire.GroupID) bool
	Retired(context.Context, wire.GroupID) bool
	// ResumeAsCopy puts a live copy in the place of a keyspace that is set aside, through
	// Replacement.Resumes.
	ResumeAsCopy(ctx context.Context, id wire.GroupID, name string) error
	// BackupLag says what the continuous backup lacks of the keyspace.
	BackupLag(context.Context, wire.GroupID) BackupLag
	// ReusesNames reports whether any keyspace may have any free name, as in `flotilla dev`.
	ReusesNames() bool
	// Hosts returns the host names by which clients reach the etcd ports of the cluster, with the
	// wildcards in their certificates. It may wait briefly for other nodes.
	Hosts() []string
}

// StateHash is the SHA-256 of a keyspace's whole state, with its history, leases and users, after
// the command at Index.
type StateHash struct {
	Group wire.GroupID
	Index wire.Index
	Sum   [32]byte
}

func (a *Admin) restorer() (Restorer, error) {
	if a.s.restorer == nil {
		return nil, errNoEtcdFiles
	}
	return a.s.restorer, nil
}

// RestoreKeyspace is like ImportKeyspace, but takes options.
func (a *Admin) RestoreKeyspace(ctx context.Context, name string, r io.Reader, o RestoreOptions) (Imported, error) {
	restorer, err := a.restorer()
	switch {
	case err != nil:
		return Imported{}, err
	case o.Quota < 0 || o.Bump < 0:
		return Imported{}, badRequest("a quota of %d bytes, and a revision that rises by %d", o.Quota, o.Bump)
	case o.Recover && (!o.State || !o.Replace):
		return Imported{}, badRequest("a recovery takes a state of the keyspace, and replaces it")
	case !o.Replace && (o.Policy != nil || o.Over != 0):
		return Imported{}, badRequest("only a restore that may replace a keyspace takes a policy, or a group to replace")
	}

	err = a.checkCanCreateKeyspace(ctx, name, o.FullProvenance())
	if o.Replace && errors.Is(err, ErrKeyspaceExists) {
		// checkCanCreateKeyspace checks whether a new keyspace may get this name. It has stopped
		// because the name is taken, which Replace allows. So run its remaining checks on a
		// temporary name, like the one that the successor will have at first.
		err = a.checkCanCreateKeyspace(ctx, stage.NewSuccessorName(name), o.FullProvenance())
	}
	if err == nil {
		// The restorer checks again before the name moves.
		holder, _ := a.s.cfg.Meta.View().Keyspace(name)
		err = nothingReplaced(o.CheckHolder(a.s.cfg.Meta.View(), holder))
	}
	if err == nil && o.Policy != nil {
		o.Policy, err = a.admitPolicy(ctx, name, *o.Policy)
	}
	if err != nil {
		return Imported{}, err
	}
	return restorer.RestoreKeyspace(ctx, name, r, o)
}

// CopyKeyspace creates the keyspace name with all that the keyspace from has: keys, history,
// leases, users and quota. With a revision other than 0, keys and history are as of then, and
// leases and users as of now. Errors are those of ImportKeyspace and ExportKeyspace.
func (a *Admin) CopyKeyspace(ctx context.Context, from, name string, revision int64) (Imported, error) {
	restorer, err := a.restorer()
	if err != nil {
		return Imported{}, err
	}
	id, err := a.FindKeyspace(ctx, from)
	if err == nil {
		err = a.checkCanCreateKeyspace(ctx, name, a.s.cfg.Meta.View().ProvenanceOfCopy(id, name))
	}
	if err != nil {
		return Imported{}, err
	}
	return restorer.CopyKeyspace(ctx, id, name, revision)
}

// ExportRemains is like ExportKeyspace, but works for a keyspace without a majority, even if group
// 0 has none either. It exports the most up-to-date replica that is reachable, which may lack
// writes that were acknowledged.
func (a *Admin) ExportRemains(ctx context.Context, name string, w io.Writer) (revision int64, err error) {
	restorer, err := a.restorer()
	if err != nil {
		return 0, err
	}
	if err := a.checkFloor(ctx); err != nil {
		return 0, err
	}
	id, found := a.s.cfg.Meta.View().Keyspace(name)
	if !found {
		return 0, &wire.Error{Code: wire.CodeUnknownGroup, Detail: name, Cause: ErrNoKeyspace}
	}
	return restorer.ExportRemains(ctx, id, w)
}

// HashKeyspace hashes the state of one replica of a keyspace, so that a backup can be compared with
// it.
func (a *Admin) HashKeyspace(ctx context.Context, name string) (StateHash, error) {
	restorer, err := a.restorer()
	if err != nil {
		return StateHash{}, err
	}
	id, err := a.FindKeyspace(ctx, name)
	if err != nil {
		return StateHash{}, err
	}
	return restorer.HashKeyspace(ctx, id)
}

// SetBackup stores the destination of the continuous backup, without checking it. Programs should
// call Configure of package server/backup, which calls this.
func (a *Admin) SetBackup(ctx context.Context, b catalog.Backup) error {
	err := a.decideAndPropose(ctx, func(*catalog.View) (catalog.Change, error) {
		return catalog.SetBackup{Backup: b}, nil
	})
	if err != nil {
		return err
	}
	// A restore of the cluster may have listed the backup's settings as missing. They no
	// longer are.
	return a.SettleMissing(ctx, "", property.Backup)
}

// Replacement describes how a name passes to a new group, the successor. It is exported for package
// server/keyspaces.
type Replacement struct {
	Name string
	// State is the successor's first state.
	State io.Reader
	// Old, unless it is nil, is the group that must still have the name, or 0 if that must be free.
	Old *wire.GroupID
	// Policy comes to the successor with the name.
	Policy catalog.Policy
	// Resumes says that Old is set aside, and that State is its own. See catalog.Swap.Resumes.
	Resumes bool
	// Provenance says whose data State is.
	Provenance catalog.Provenance
	// Confirm is called once the successor is ready, with the group that is about to lose the name,
	// or 0. Nothing is replaced unless it returns nil.
	Confirm func(ctx context.Context, old, successor wire.GroupID) error
}

// nothingReplaced returns the error of a replacement that cause has stopped, or nil if that is nil.
func nothingReplaced(cause error) error {
	if cause == nil {
		return nil
	}
	// A client gets the Cause only if there is no Detail.
	return &wire.Error{Code: wire.CodeConflict, Cause: fmt.Errorf("nothing was replaced: %w", cause)}
}

// DiscardKeyspace deletes a keyspace that was replaced, or a successor that has not got its name
// yet. The first stays as NAME-deleted-GROUP while the backup lacks its changes. DiscardKeyspace
// also finishes such a deletion, once the backup has them all. It refuses any other keyspace, and
// one that is kept for good.
//
// It does not wait for the backup if a recovery says that it has the keyspace (ops.WithUploaded).
func (a *Admin) DiscardKeyspace(ctx context.Context, id wire.GroupID) error {
	// Settings is called only because it brings this node's catalog up to date.
	if _, err := a.Settings(ctx); err != nil {
		return err
	}
	v := a.s.cfg.Meta.View()
	g, _ := v.FindGroup(id)
	switch at := g.Stage(); {
	case g.Name == "":
		return nil
	case at.IsKept():
		return &wire.Error{Code: wire.CodeConflict, Group: id, Detail: g.Name + " is kept until an operator deletes it"}
	case inner.Of(&a.conditions).Uploaded == id:
		// Nothing is left to wait for.
	case at == stage.Deleting && g.Last.NeedsNoBackup:
		return a.finishWithoutBackup(ctx, &g)
	case at == stage.Deleting:
		_, err := a.s.finishAfterBackup(ctx, id)
		return err
	case at == stage.Replaced && !v.Backup().IsZero():
		return a.discardAfterBackup(ctx, &g)
	}
	return a.s.discard(ctx, catalog.Discard{ID: id, Name: g.Name})
}

// AbandonSuccessor makes sure that the group id does not get a name that it has not got yet. After
// that, the keyspace that was to be replaced may serve again if it still has its name. It is
// exported for package server/keyspaces.
//
// The successor is discarded, unless it is from before a recovery of group 0. That may have lost
// the swap, and the successor then has acknowledged writes, so it is kept.
func (a *Admin) AbandonSuccessor(ctx context.Context, id wire.GroupID) error {
	v := a.s.cfg.Meta.View()
	g, _ := v.FindGroup(id)
	// Any other group has had the name, and may have writes of its own, or is given up already.
	if !g.Stage().AwaitsName() || g.Until == catalog.Forever {
		return nil
	}
	mayHaveServed := slices.ContainsFunc(v.Recovery().Forks, func(f catalog.Fork) bool { return id < f.FirstFree })
	var change catalog.Change = catalog.Discard{ID: id, Name: g.Name}
	if g.IsKept() || mayHaveServed {
		change = catalog.Keep{ID: id}
	}
	r, err := a.s.propose(ctx, change)
	if err == nil && r.Outcome.Refused() {
		return conflictError("the successor has changed meanwhile: %v", r.Outcome)
	}
	return err
}

// SetTenant stores a keyspace's tenant id, which identifies it across restores. It is exported
// for flotilla's own packages.
func (a *Admin) SetTenant(ctx context.Context, id wire.GroupID, tenant uint64) error {
	return a.decideAndPropose(ctx, func(*catalog.View) (catalog.Change, error) {
		return catalog.SetTenant{ID: id, Tenant: tenant}, nil
	})
}

// SetLineage stores the lineage of the follower id, which is that of its source. It does nothing
// below upgrade level 10. It is exported for flotilla's own packages.
func (a *Admin) SetLineage(ctx context.Context, id wire.GroupID, lineage uint64) error {
	v := a.s.cfg.Meta.View()
	if g, _ := v.FindGroup(id); v.Level() < level.Version10 || g.Lineage == lineage {
		return nil
	}
	return a.decideAndPropose(ctx, func(v *catalog.View) (catalog.Change, error) {
		return catalog.SetTenant{ID: id, Tenant: v.TenantOf(id), Lineage: lineage}, nil
	})
}

// Replace replaces a keyspace by a new group, the successor, and returns that and the new name of
// the old keyspace. A failure before the last step leaves the old keyspace its name. It is exported
// for package server/keyspaces.
//
//  1. It stages the state, that is, reads it into local storage.
//  2. It imports the staged state as the successor, under a temporary name.
//  3. It gives the successor the old keyspace's settings, and waits for its voters (prepareSwap).
//  4. It calls r.Confirm, which seals the old keyspace if that is possible.
//  5. One catalog command gives the name and the policy to the successor, and renames the old
//     keyspace.
//
// Both a successor without its final name and a replaced keyspace have an expiry time
// (catalog.Group.Until), after which expireLoop deletes them.
func (a *Admin) Replace(ctx context.Context, r Replacement) (id wire.GroupID, oldName string, err error) {
	name := r.Name
	staged, err := a.s.cfg.Keyspaces.StageState(ctx, r.State)
	if err != nil {
		return 0, "", stageError(err)
	}

	successor := catalog.Import{Kind: catalog.KeyspaceKind, Name: stage.NewSuccessorName(name)}
	prepare := func(ctx context.Context, id wire.GroupID) error { return a.s.prepareSwap(ctx, id, name) }
	id, err = a.importStaged(ctx, successor, a.s.replacedUntil(ctx), staged, prepare)
	if id == 0 {
		return 0, "", err
	}

	// The successor exists. From here on the work goes on even if the caller has left, so that the
	// successor is either swapped in or discarded.
	ctx = context.WithoutCancel(ctx)
	old, _ := a.s.cfg.Meta.View().Keyspace(name)
	if r.Old != nil {
		old = *r.Old
	}
	if err == nil {
		asking, cancel := context.WithTimeout(ctx, swapTimeout)
		defer cancel()
		err = nothingReplaced(r.Confirm(asking, old, id))
	}

	// The swap gets a timeout of its own, because Confirm may have taken long to read the whole
	// successor.
	ctx, cancel := context.WithTimeout(ctx, swapTimeout)
	defer cancel()
	if err == nil {
		_, err = a.admitNameAgain(ctx, name, r.Provenance)
	}
	if err == nil {
		oldName, err = a.swapWithPolicy(ctx, a.s.newSwap(ctx, id, old, r), r.Policy)
	}
	if err == nil {
		return id, oldName, nil
	}

	if wire.CodeOf(err) != wire.CodeUnknownOutcome {
		// Discard the successor. If this fails, it is deleted after a day.
		_, _ = a.s.propose(ctx, catalog.Discard{ID: id, Name: successor.Name})
	}
	return 0, "", err
}

// swapWithPolicy is Steward.swap for any keyspace. A Swap passes on only the tenant id that old has
// stored, and a keyspace that an early release has created has none. So old gets its id first.
func (a *Admin) swapWithPolicy(ctx context.Context, swap catalog.Swap, p catalog.Policy) (oldName string, _ error) {
	v, old := a.s.cfg.Meta.View(), swap.Old
	if g, _ := v.FindGroup(old); old != 0 && g.Tenant != v.TenantOf(old) {
		if err := a.SetTenant(ctx, old, v.TenantOf(old)); err != nil {
			return "", err
		}
	}
	return a.s.swap(ctx, swap, p)
}

// prepareSwap gives the group id, a successor, the settings of the keyspace called name. It then
// waits until all of the successor's voters that are up have a replica, and these are a majority.
func (s *Steward) prepareSwap(ctx context.Context, id wire.GroupID, name string) error {
	_, err := s.proposeUntilDone(ctx, catalog.PrepareSwap{ID: id, Name: name})
	if err == nil {
		err = s.retry(ctx, func() error {
			v, alive := s.cfg.Meta.View(), s.alive()
			g, _ := v.FindGroup(id)
			if g.Deleted || lacksOnlyDownVoters(v, &g, alive) || placement.Placed(v, &g) {
				return nil
			}
			return &wire.Error{
				Code:   wire.CodeNoLeader,
				Group:  id,
				Detail: "too few nodes have received the restored keyspace",
			}
		})
	}
	if err == nil {
		return nil
	}
	// whileCatalogInReach ends ctx with this code. err is then only that of the last attempt.
	if cause := context.Cause(ctx); wire.CodeOf(cause) == wire.CodeNoLeader {
		return &wire.Error{Code: wire.CodeNoLeader, Cause: cause, Detail: "nothing was replaced"}
	}
	return nothingReplaced(err)
}

// lacksOnlyDownVoters reports whether the imported keyspace g has a majority of its voters, but not
// yet its wanted members, and all the wanted voters that it lacks are down. Waiting cannot help
// then.
func lacksOnlyDownVoters(v *catalog.View, g *catalog.Group, alive func(wire.NodeID) bool) bool {
	if g.Settled() || v.AwaitsVoters(g) {
		return false
	}
	awaited := func(n wire.NodeID) bool { return alive(n) && !g.Members.IsVoter(n) }
	return !slices.ContainsFunc(g.Voters, awaited)
}

// newSwap returns the command that moves r.Name from the group old, which may be 0, to the
// successor id.
func (s *Steward) newSwap(ctx context.Context, id, old wire.GroupID, r Replacement) catalog.Swap {
	v := s.cfg.Meta.View()
	swap := catalog.Swap{
		ID:      id,
		Old:     old,
		Name:    r.Name,
		OldName: freeNameFor(v, old, r.Name, stage.ReplacedSuffix(old)),
		Until:   s.replacedUntil(ctx),
		At:      time.Now().UnixMilli(),

		Provenance: s.provenanceToPropose(r.Provenance),
	}
	if r.Resumes {
		// The name of the old keyspace may have the suffix of a deletion already.
		swap.OldName = freeNameFor(v, id, r.Name, stage.DeletedSuffix(old))
		swap.Until, swap.Resumes = time.Now().Unix(), true
	}
	return swap
}

// swap proposes a swap, and returns the new name of the old keyspace.
func (s *Steward) swap(ctx context.Context, swap catalog.Swap, p catalog.Policy) (oldName string, _ error) {
	id, old, name := swap.ID, swap.Old, swap.Name
	// A successor has settings only from the keyspace that had the name when it was prepared. If
	// that is gone, they are another tenant's.
	if g, _ := s.cfg.Meta.View().FindGroup(id); old == 0 && !g.Wishes.IsZero() {
		return "", nothingReplaced(ErrNameMoved)
	}

	var change catalog.Change = swap
	if !p.IsZero() {
		change = catalog.SwapWithPolicy{Swap: swap, Policy: p}
	}
	var r catalog.Result
	tries := 0
	err := s.retry(ctx, func() (err error) {
		tries++
		r, err = s.propose(ctx, change)
		return err
	})
	// A try whose answer was lost may have been applied. The next one is then refused if another
	// command has taken the name from the successor meanwhile.
	mayBeOvertaken := tries > 1 && r.Outcome.Refused() && mayHaveHadName(s.cfg.Meta.View(), id, old, name)
	switch {
	case err != nil || mayBeOvertaken:
		return "", &wire.Error{
			Code:   wire.CodeUnknownOutcome,
			Group:  id,
			Cause:  err,
			Detail: "it is not known whether the keyspace was replaced",
		}
	case r.Outcome == catalog.RefusedReserved:
		return "", nameReserved(name)
	case r.Outcome.Refused():
		return "", &wire.Error{
			Code:   wire.CodeConflict,
			Detail: "nothing was replaced, because the keyspaces have changed meanwhile: " + r.Outcome.String(),
		}
	case old == 0:
		return "", nil
	}
	return swap.OldName, nil
}

// mayHaveHadName reports whether the successor id, which does not have name now, may have taken it
// from old earlier.
func mayHaveHadName(v *catalog.View, id, old wire.GroupID, name string) bool {
	g, _ := v.FindGroup(id)
	return g.Stage().HasLostName() || (g.Deleted && v.NameOf(old) != name)
}
