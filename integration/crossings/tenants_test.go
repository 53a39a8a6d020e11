//go:build integration

package crossings

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/declared"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/property"
	"flotilla/internal/inside"
	"flotilla/internal/operator/keyspacerestore"
	"flotilla/internal/testutil/etcdcaller"
	"flotilla/server/backup"
)

// Two properties for which package property has no constant.
const usersProperty, levelProperty = "Auth", "upgrade level"

// onTenant returns the weight function of a step for a keyspace, while group 0 has a quorum.
func onTenant(weight int, applies func(*crossing, *tenant) bool) func(*crossing, *tenant) int {
	return func(w *crossing, k *tenant) int {
		return weightIf(w.administrable() && !w.awaitsCopy(k) && applies(w, k), weight)
	}
}

// onCluster returns the weight function of a step that needs a quorum in group 0, and no keyspace.
func onCluster(weight int, applies func(*crossing) bool) func(*crossing, *tenant) int {
	return func(w *crossing, _ *tenant) int { return weightIf(w.administrable() && applies(w), weight) }
}

func always(*crossing) bool                 { return true }
func anyName(*crossing, *tenant) bool       { return true }
func nameTaken(_ *crossing, k *tenant) bool { return k.exists() }
func nameFree(_ *crossing, k *tenant) bool  { return !k.exists() }

// originals are the keyspaces from which another can be made.
func (w *crossing) originals() []*tenant { return filtered(w.tenants, w.serves) }

func canBeCopy(w *crossing, k *tenant) bool { return canBeMade(w, k) && len(w.originals()) > 0 }
func canBeMade(w *crossing, k *tenant) bool { return !k.exists() && w.takesGroups() }

var keyspaceSteps = []crossingStep{
	{"create", rows(ops.CreateKeyspace), onTenant(6, canBeMade), (*crossing).create},
	{byApply, nil, onTenant(2, canBeMade), (*crossing).apply},
	{byLibrary, nil, onTenant(2, canBeMade), (*crossing).createInProcess},
	deletion("delete", ops.DeleteKeyspace, (*client.Client).DeleteKeyspace, (*crossing).works),
	deletion("delete --revoke", ops.DeleteAndRevoke, (*client.Client).DeleteKeyspaceAndRevoke, (*crossing).works),
	deletion("delete --unsafe-force", ops.ForceDeleteKeyspace, (*client.Client).ForceDeleteKeyspace, nameTaken),
	deletion("delete --revoke --unsafe-force",
		ops.ForceDeleteAndRevoke, (*client.Client).ForceDeleteKeyspaceAndRevoke, nameTaken),
	{"forget", rows(ops.ForgetName.Op), onTenant(2, nameFree), func(w *crossing, k *tenant) {
		w.ask(k)
		w.must(w.give(call(ops.ForgetName, k.request())))
		k.forgotten = true
	}},
	{"copy", rows(ops.Copy), onTenant(6, canBeCopy), func(w *crossing, k *tenant) {
		from := oneOf(w, w.originals()...)
		w.note("%s to", from.name)
		group := w.importNew(k, byCopy, func(ctx context.Context, c *client.Client) (client.Imported, error) {
			return c.CopyKeyspace(ctx, from.name, k.name, 0)
		})
		w.born(k, group, from.copied())
	}},
	{"export and import", rows(ops.Export, ops.Import), onTenant(6, canBeCopy), func(w *crossing, k *tenant) {
		from, file := oneOf(w, w.originals()...), new(bytes.Buffer)
		w.note("%s to", from.name)
		w.must(errOf(w.operator().ExportKeyspace(w.ctx(), from.name, file)))
		group := w.importNew(k, byImport, func(ctx context.Context, c *client.Client) (client.Imported, error) {
			return c.ImportKeyspace(ctx, k.name, bytes.NewReader(file.Bytes()), from.quota)
		})
		w.born(k, group, from.copied())
	}},
	{"restore a file", rows(ops.Restore), onTenant(2, func(w *crossing, k *tenant) bool {
		return w.takesGroups() && len(w.originals()) > 0 && (!k.follows || w.works(k))
	}), (*crossing).restoreFile},
	{
		"restore from the backup",
		rows(ops.Restore, ops.CheckName.Op, ops.NoteMissing.Op, ops.SetTenant.Op, ops.SetIssuers.Op),
		onTenant(8, func(w *crossing, k *tenant) bool {
			return w.takesGroups() && w.backupRuns() && !k.follows && w.lastKeyspaceOf(k).heldIn == w.timeline
		}),
		(*crossing).restoreFromBackup,
	},
	{"compact", rows(ops.Compact.Op), onTenant(2, (*crossing).serves), func(w *crossing, k *tenant) {
		w.note("%s", k.name)
		w.must(w.give(call(ops.Compact, ops.CompactRequest{Keyspace: k.name})))
	}},
}

func (w *crossing) create(k *tenant) {
	create := func(ctx context.Context, c *client.Client) (flotilla.GroupID, error) {
		return c.CreateKeyspace(ctx, k.name)
	}
	w.createBy(k, byCreate, create)
}

func (w *crossing) createBy(k *tenant, way string, c func(context.Context, *client.Client) (flotilla.GroupID, error)) {
	give := func() (flotilla.GroupID, error) { return w.makeKeyspace(k, w.operator, brief, c) }
	w.born(k, w.giveName(k, way, w.rulingOnNew(k), give), &content{})
}

// apply creates a keyspace as `flotilla apply` does.
func (w *crossing) apply(k *tenant) {
	file := mustValue(declared.Parse("keyspaces.yaml", "keyspaces: [{name: "+k.name+"}]", ""))
	// Otherwise the backup's earlier keyspaces would refuse the file before the reservation does.
	file.Keyspaces[0].AllowEmpty = true
	w.createBy(k, byApply, func(ctx context.Context, c *client.Client) (flotilla.GroupID, error) {
		plan, err := declared.Prepare(ctx, c, file)
		if err != nil {
			return 0, err
		}
		return 0, plan.Apply(ctx, c, declared.Options{})
	})
}

// createInProcess creates a keyspace as a program does that embeds a node.
func (w *crossing) createInProcess(k *tenant) {
	host := w.cluster.Node(w.anyNode()).Host
	admin := host.Admin()
	var group flotilla.GroupID
	create := func() (err error) {
		group, err = admin.CreateKeyspace(w.ctx(), k.name)
		return err
	}
	if w.isRefused(k, byLibrary, w.rulingOnNew(k), create) {
		o := flotilla.ReuseOptions{KeepCertificates: oneOf(w, false, false, true)}
		w.note("(reuse with %+v)", o)
		reused, err := inside.Admin(host).Reuse(w.ctx(), k.name, o)
		w.must(err)
		w.noteReuse(k, o.KeepCertificates || reused.IsUnknown)
		w.must(create())
	}
	w.born(k, group, &content{})
}

// importNew is importKeyspace for a free name, and data that says nothing of that name's tenant.
func (w *crossing) importNew(
	k *tenant,
	way string,
	c func(context.Context, *client.Client) (client.Imported, error),
) flotilla.GroupID {
	return w.giveName(k, way, w.rulingOnNew(k), func() (flotilla.GroupID, error) { return w.importKeyspace(k, c) })
}

// deletion returns the step for one of the four ways to delete a keyspace.
func deletion(
	name string,
	op *ops.Op,
	remove func(*client.Client, context.Context, string) error,
	applies func(*crossing, *tenant) bool,
) crossingStep {
	return crossingStep{name, rows(op), onTenant(1, applies), func(w *crossing, k *tenant) {
		isForced := strings.Contains(name, "--unsafe-force")
		isSaved := w.savesLastPolicy(isForced)
		w.must(w.give(callFor(remove, k.name)))
		w.release(k.group)
		w.freed(k, isSaved)
		if strings.Contains(name, "--revoke") {
			w.noteRevoked(k, true)
		}
	}}
}

// savesLastPolicy reports whether the backup must get the present policy of a keyspace that loses
// its name now. Its row waits for that, unless the deletion is forced.
func (w *crossing) savesLastPolicy(isForced bool) bool {
	if isForced {
		return w.hasSavedCatalog() // even force first uploads a change of this very step
	}
	return !w.backup.IsZero()
}

// deleted is freed for a keyspace whose last policy the backup may lack.
func (w *crossing) deleted(k *tenant) { w.freed(k, false) }

// freed takes the keyspace from a name. isSaved says that the backup must get its last policy.
func (w *crossing) freed(k *tenant, isSaved bool) {
	w.ask(k)
	// a link that has seen its source turn around may still end by itself
	if twin := w.twin(k); twin.bond != reversed || twin.follows {
		twin.bond = tenantDeleted
	}
	last := k.terms
	previous := w.moveOut(k, isSaved)
	*k = tenant{
		name:       k.name,
		former:     k.group,
		timesFreed: k.timesFreed + 1,
		content:    &content{},
		revision:   k.revision,
		previous:   previous,
	}
	if isSaved {
		k.saved = &last
	}
}

// lastKeyspaceOf returns the content that a name has, or had last.
func (w *crossing) lastKeyspaceOf(k *tenant) *content {
	return cmp.Or(w.contents[cmp.Or(k.group, k.former)], &content{})
}

// born gives a free name a keyspace whose revisions are its own.
func (w *crossing) born(k *tenant, group flotilla.GroupID, c *content) {
	w.ask(k)
	k.revision = 0
	w.moveIn(k)
	w.hand(c, k)
	w.named(k, group, c)
}

// restored gives a name a keyspace that continues its revisions. One that is replaced passes on
// what the catalog has of it.
func (w *crossing) restored(k *tenant, group flotilla.GroupID, c *content) {
	w.ask(k, property.Quota, usersProperty)
	// A connection may have streams in every keyspace that trusts its certificate, so it is closed
	// when any of them stops.
	w.interrupt(func(c *modelClient) bool { return c.credential == ofTrustedCA && k.trusts[c.ca] })
	w.carryLink(k, c)
	w.named(k, group, c)
	if k.switched && w.asked[propertyOf{k.name, property.Link}] {
		k.switched = w.stored(group).content().switched
	}
}

func (w *crossing) named(k *tenant, group flotilla.GroupID, c *content) {
	if c.writes == nil {
		c.writes = map[string]int64{}
	}
	k.group = group
	k.content = c
	k.forgotten = false
	k.saved = nil
	w.contents[group] = c
	w.awaitCatalog()
	w.occupantOf[group] = k.occupant
	if c.quota == 0 || w.rightsOnly {
		w.setQuota(k)
	}
}

// setQuota gives a keyspace a quota that no other has had.
func (w *crossing) setQuota(k *tenant) {
	w.writes++
	k.quota, k.changed = 1<<30+int64(w.writes)<<20, k.revision
	w.must(w.give(func(ctx context.Context, c *client.Client) error {
		if w.writes%2 == 0 {
			return c.ForceKeyspaceQuota(ctx, k.name, k.quota)
		}
		return c.SetKeyspaceQuota(ctx, k.name, k.quota)
	}))
}

// restoreFile gives a name the state of a keyspace, or its export. An export is a snapshot of etcd,
// which has neither a quota nor alarms.
func (w *crossing) restoreFile(k *tenant) {
	from, file := oneOf(w, w.originals()...), new(bytes.Buffer)
	c, exported := from.copied(), w.works(k) && oneOf(w, false, true)
	if exported {
		w.note("(an export)")
		c.quota = k.quota
		w.must(errOf(w.operator().ExportKeyspace(w.ctx(), from.name, file)))
	} else {
		w.must(w.machine(from.group).WriteState(file))
	}

	w.note("of %s to", from.name)
	options := client.RestoreOptions{State: !exported, Replace: true, SavedUsers: true}
	if exported {
		options.Provenance = &catalog.Provenance{OtherTenant: true}
	}
	restore := func(ctx context.Context, c *client.Client) (client.Imported, error) {
		return c.RestoreKeyspace(ctx, k.name, bytes.NewReader(file.Bytes()), options)
	}
	if !k.exists() {
		group := w.importNew(k, byFile, restore)
		w.moveIn(k)
		w.restoredData(k, group, c)
		return
	}
	group, err := w.importKeyspace(k, restore)
	if k.follows {
		w.note("%s", k.name)
		if w.unlessRefused(err, protocol.ClassPrecondition) {
			w.failf("a restore has replaced the standby %s", k.name)
		}
		return
	}
	w.must(err)
	w.restoredData(k, group, c)
}

// restoredData is restored for keys that the operator has meant for whoever has the name.
func (w *crossing) restoredData(k *tenant, group flotilla.GroupID, c *content) {
	w.hand(c, k)
	w.restored(k, group, c)
}

// restoreFromBackup takes a keyspace back to its newest moment or to an earlier write, as the
// command line does.
func (w *crossing) restoreFromBackup(k *tenant) {
	was, moment := w.lastKeyspaceOf(k), backup.Moment{}
	earlier := filtered(slices.Sorted(maps.Values(was.writes)), func(r int64) bool {
		return was.heldFrom != 0 && was.heldFrom <= r && r <= was.held
	})
	if oneOf(w, false, true) && len(earlier) > 0 {
		moment.Revision = oneOf(w, earlier...)
		w.note("--revision %d", moment.Revision)
	}
	w.restoreMoment(k, was, moment)
}

func (w *crossing) restoreMoment(k *tenant, was *content, moment backup.Moment) {
	saved := w.readMoment(w.backupSource(), k.name, moment)
	defer saved.close()
	w.must(was.compare(saved.stored.keys, cmp.Or(moment.Revision, was.held)))
	if moment.Revision != 0 && saved.state.Revision != moment.Revision {
		w.failf("the backup gives revision %d of %s, want %d", saved.state.Revision, k.name, moment.Revision)
	}

	// writeLease would expire, and the model has no keys that do
	if moment.Revision != 0 && saved.stored.leaseTTL == linkwire.PlaceholderTTL {
		w.note("(the standby did not know the TTL then, so the latest state)")
		w.restoreMoment(k, was, backup.Moment{})
		return
	}

	if k.saved != nil {
		w.bringBack(k, saved, k.previous, w.rulingOnLast(k), *k.saved)
		return
	}
	saved.request.DataOnly = true
	restore := func() (flotilla.GroupID, error) { return w.giveRestore(k, saved.request) }
	if k.exists() {
		group, err := restore()
		w.must(err)
		w.restoredData(k, group, saved.stored.content())
		return
	}
	group := w.giveName(k, byRestore, w.rulingOnLast(k), restore)
	w.moveInWithData(k)
	w.restoredData(k, group, saved.stored.content())
}

// moveInWithData gives a free name the occupant of a keyspace that has no policy. Under a name that
// is reserved that is the holder, and under any other a new tenant.
func (w *crossing) moveInWithData(k *tenant) {
	if w.rulingOnNew(k) == mustPass {
		w.moveIn(k)
		return
	}
	w.occupy(k, w.reserved[k.name].holder)
	if k.occupant != nil {
		k.occupant.audits = false
	}
}

// savedMoment is a keyspace that was read from a backup, with the request that restores it under
// its name. It must be closed.
type savedMoment struct {
	reader  *backup.Reader
	state   *backup.State
	stored  storedState
	request keyspacerestore.Request
}

func (s savedMoment) close() {
	_ = s.state.Close()
	s.reader.Close()
}

func (w *crossing) readMoment(source backup.Source, name string, moment backup.Moment) savedMoment {
	r, err := backup.Open(w.ctx(), source)
	w.must(err)
	s, err := r.Restore(w.ctx(), name, moment)
	if err != nil {
		r.Close()
		w.must(err)
	}

	var file bytes.Buffer
	stored, err := readStored(func(to io.Writer) error { return errOf(s.WriteTo(io.MultiWriter(to, &file))) })
	saved := savedMoment{r, s, stored, keyspacerestore.Request{
		Name:          name,
		Options:       client.RestoreOptions{State: true, Replace: true, SavedUsers: true},
		Source:        keyspacerestore.FromBackup(r, name, s, source.URL == w.bucket),
		Timeout:       crossingPatience,
		Data:          func() io.Reader { return bytes.NewReader(file.Bytes()) },
		Confirm:       func(bool) error { return nil },
		ConfirmAccess: func(backup.Terms) error { return nil },
	}}
	if err != nil {
		saved.close()
		w.must(err)
	}
	return saved
}

func (w *crossing) giveRestore(k *tenant, request keyspacerestore.Request) (flotilla.GroupID, error) {
	return w.importKeyspace(k, func(ctx context.Context, c *client.Client) (client.Imported, error) {
		done, err := keyspacerestore.Keyspace(ctx, c, request)
		return done.Imported, err
	})
}

// bringBack restores a tenant under its free name, where it must get the terms due. o is nil if the
// model does not know which tenant that is.
func (w *crossing) bringBack(k *tenant, saved savedMoment, o *occupant, v ruling, due terms) {
	revocation := w.revoked[k.name]
	group := w.giveName(k, byRestore, v, func() (flotilla.GroupID, error) { return w.giveRestore(k, saved.request) })
	if w.revoked[k.name] != revocation {
		due = terms{suspended: due.suspended}
	}
	w.occupy(k, o)
	k.terms = due
	w.asked[propertyOf{k.name, ""}] = true
	if w.wasDisturbed {
		w.adoptMissingTerms(k, group)
	}
	w.restored(k, group, saved.stored.content())
	w.checkLastPolicy(k)
}

// adoptMissingTerms accepts that a restore which was disturbed has not brought back all terms of a
// keyspace, if the status reports each that is missing. Only a trust may be, since the rest comes
// with the name.
func (w *crossing) adoptMissingTerms(k *tenant, group flotilla.GroupID) {
	w.awaitCatalog()
	got := w.termsOf(group)
	if got.open != k.open || got.suspended != k.suspended {
		w.failf("%s has got its name with %+v, want %+v", k.name, got, k.terms)
	}
	if got.admitsMoreThan(k.terms) {
		w.failf("%s is restored with %+v, and its tenant's last policy gives %+v", k.name, got, k.terms)
	}
	isReported := slices.ContainsFunc(w.view().Missing(), func(m catalog.Missing) bool {
		return m.Keyspace == k.name && m.Name == property.Trust
	})
	if got.trusts != k.trusts && !isReported {
		w.failf("%s is restored with %+v, want %+v, and nothing reports the trust", k.name, got, k.terms)
	}
	k.terms = got
}

var rightsSteps = []crossingStep{
	{"trust", rows(ops.PlanTrust.Op, ops.Trust), onTenant(2, nameTaken), func(w *crossing, k *tenant) { w.trust(k, oneOf(w, 0, 1), false) }},
	{
		"move clients",
		rows(ops.PlanTrust.Op, ops.MoveClients.Op),
		onTenant(1, nameTaken),
		func(w *crossing, k *tenant) { w.trust(k, oneOf(w, 0, 1), true) },
	},
	{"distrust", rows(ops.Distrust), onTenant(2, nameTaken), func(w *crossing, k *tenant) {
		w.distrust(k, oneOf(w, 0, 1))
	}},
	{"open", rows(ops.OpenKeyspace), onTenant(2, nameTaken), func(w *crossing, k *tenant) { w.setOpen(k, true) }},
	{
		"close",
		rows(ops.CloseKeyspace),
		onTenant(4, func(_ *crossing, k *tenant) bool { return k.open }),
		func(w *crossing, k *tenant) { w.setOpen(k, false) },
	},
	{"suspend", rows(ops.Suspend), onTenant(2, nameTaken), func(w *crossing, k *tenant) { w.setSuspended(k, true) }},
	{
		"resume",
		rows(ops.Resume),
		onTenant(6, func(_ *crossing, k *tenant) bool { return k.suspended }),
		func(w *crossing, k *tenant) { w.setSuspended(k, false) },
	},
	{"revoke one", rows(ops.Revoke), onCluster(1, always), func(w *crossing, _ *tenant) {
		c := oneOf(w, filtered(w.clients, func(c *modelClient) bool { return c.certificate() != nil })...)
		w.ask(nil, property.Revocations)
		w.interrupt(func(other *modelClient) bool { return other == c })
		c.revoked = true
		w.must(w.give(callFor((*client.Client).RevokeCertificate, c.certificate())))
	}},
	{"revoke all", rows(ops.Revoke), onTenant(1, anyName), func(w *crossing, k *tenant) {
		w.must(w.give(func(ctx context.Context, c *client.Client) error {
			return c.Revoke(ctx, catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: k.name})
		}))
		w.note("%s", k.name)
		w.noteRevoked(k, true)
	}},
	{"unrevoke", rows(ops.Unrevoke), onTenant(1, anyName), (*crossing).unrevoke},
	{"auth on", nil, onTenant(3, func(w *crossing, k *tenant) bool { return w.serves(k) && !k.switched && !k.auth }), (*crossing).switchAuth},
	{"auth off", nil, onTenant(2, func(w *crossing, k *tenant) bool { return w.serves(k) && !k.switched && k.auth }), (*crossing).switchAuth},
	// Where the rule of version 0.3 gives the same binding, the catalog becomes as that version
	// would have left it.
	{"inherit", nil, onCluster(1, func(w *crossing) bool { return w.rightsOnly }), func(w *crossing, _ *tenant) {
		ca := oneOf(w, 0, 1)
		trusting := filtered(w.tenants, func(k *tenant) bool { return k.trusts[ca] })
		if slices.Contains(trusting, w.tenant(w.homes[ca])) && (len(trusting) == 1 || w.homes[ca] == "default") {
			etcdcaller.DropBinding(w.t, w.cluster, w.cas[ca])
		}
	}},
}

func (w *crossing) setOpen(k *tenant, open bool) {
	w.ask(k, property.Open)
	k.open = open
	w.must(w.give(func(ctx context.Context, c *client.Client) error {
		return c.SetKeyspaceOpen(ctx, k.name, open)
	}))
}

func (w *crossing) setSuspended(k *tenant, suspended bool) {
	w.ask(k, property.Suspension)
	k.suspended = suspended
	w.must(w.give(func(ctx context.Context, c *client.Client) error {
		return c.SetKeyspaceSuspended(ctx, k.name, suspended)
	}))
}

func (w *crossing) trust(k *tenant, ca int, move bool) {
	w.ask(k, property.Trust)
	w.awaitCatalog()
	request := ops.TrustRequest{Keyspace: k.name, Authority: w.cas[ca].Certificate.Raw, Move: move}
	home := w.homes[ca]
	plan, err := ops.PlanTrust.Call(w.ctx(), w.operator(), request)
	w.must(err)
	moves := home != k.name && (move || home == "")
	warned := strings.Contains(
		strings.Join(plan.Warnings, "\n"),
		"were bound to "+home+", and then read and write "+k.name,
	)
	if warned != (moves && home != "") {
		w.failf("the clients of %q move: %t, but trust says %q", home, moves, plan.Warnings)
	}

	k.trusts[ca] = true
	if move {
		w.must(w.give(call(ops.MoveClients, request)))
		w.interrupt(func(c *modelClient) bool { return c.credential == ofTrustedCA })
	} else if w.needsChoice(k, ca) {
		w.shareWithoutChoice(k, ca)
	} else {
		w.must(w.give(func(ctx context.Context, c *client.Client) error {
			return c.TrustAuthorities(ctx, k.name, w.cas[ca].Certificate)
		}))
	}
	if moves {
		w.setHome(ca, k.name)
	}
}

func (w *crossing) distrust(k *tenant, ca int) {
	w.ask(k, property.Trust)
	w.interrupt(func(c *modelClient) bool { return c.credential == ofTrustedCA && c.ca == ca && k.trusts[ca] })
	k.trusts[ca] = false
	w.must(w.give(func(ctx context.Context, c *client.Client) error {
		return c.DistrustAuthorities(ctx, k.name, sha256.Sum256(w.cas[ca].Certificate.Raw))
	}))
}

// setHome records where the clients of a CA land if they name no keyspace.
func (w *crossing) setHome(ca int, name string) {
	w.homes[ca] = name
	for _, c := range w.clients {
		if c.namesNone && c.ca == ca {
			c.keyspace = name
			// a token names its keyspace, so such a client moves at its next login
			if c.login != "" {
				c.disconnect()
			}
		}
	}
}

// noteRevoked records that the certificates which name a keyspace are revoked, or no longer are.
func (w *crossing) noteRevoked(k *tenant, revoked bool) {
	w.ask(nil, property.Revocations)
	w.interrupt(func(c *modelClient) bool { return c.keyspace == k.name })
	if revoked {
		w.revoked[k.name] = nameRevocation{at: time.Now(), isCertain: true, undoing: w.rulingOnUndoing(k)}
	} else {
		delete(w.revoked, k.name)
		w.toVisit[k.name] = true
	}
	time.Sleep(time.Second) // a revocation covers the certificates of its whole second
	k.saved = nil
	for _, c := range w.clients {
		if c.keyspace == k.name && c.credential.namesKeyspace() {
			c.nameRevoked = revoked
		}
	}
}

func (w *crossing) switchAuth(k *tenant) {
	w.ask(k, usersProperty)
	id := w.anyNode()
	switch auth := pb.NewAuthClient(w.owner(id, k)); {
	case k.auth:
		w.must(errOf(auth.AuthDisable(w.ctx(), &pb.AuthDisableRequest{})))
	case k.hasUsers:
		w.must(errOf(auth.AuthEnable(w.ctx(), &pb.AuthEnableRequest{})))
	default:
		etcdcaller.EnableAuth(w.t, w.cluster.Node(id), k.group, w.owner(id, k), "app")
	}
	k.hasUsers, k.auth, k.changed = true, !k.auth, k.revision
}

var settingSteps = []crossingStep{
	{"quota", rows(ops.SetQuota, ops.ForceQuota.Op), onTenant(2, (*crossing).works), func(w *crossing, k *tenant) {
		w.ask(k, property.Quota)
		w.setQuota(k)
	}},
	{"keyspace set", rows(ops.SetKeyspace), onTenant(6, nameTaken), func(w *crossing, k *tenant) {
		name, value := w.setting(
			"audit-writes=on",
			"compaction=3",
			"compaction=default",
			"read-replicas=1",
			"replication=1",
			"replication=default",
		)
		w.setKeyspace(k, name, value)
	}},
	{"cluster set", rows(ops.Set), onCluster(3, always), func(w *crossing, _ *tenant) {
		name, value := w.setting(
			"balance=count",
			"compaction=5",
			"replace-after=10s",
			"replication=2",
			"replication=3",
			"replication=5",
			"maintenance=1",
		)
		w.ask(nil, name)
		err := w.give(func(ctx context.Context, c *client.Client) error { return c.Set(ctx, name, value) })
		w.unlessRefused(err, protocol.ClassPrecondition, protocol.ClassUsage)
	}},
	{
		"finalize",
		rows(ops.FinalizeUpgrade.Op),
		onCluster(4, func(w *crossing) bool { return w.view().Level() < level.Top }),
		func(w *crossing, _ *tenant) {
			w.ask(nil, levelProperty)
			w.unlessRefused(w.give(call(ops.FinalizeUpgrade, ops.None{})), protocol.ClassPrecondition)
		},
	},
	{"backup configure", rows(ops.ConfigureBackup), func(w *crossing, _ *tenant) int {
		return weightIf(w.administrable() && !w.bucketAway, 2+weightIf(w.backup.IsZero(), 40))
	}, (*crossing).configureBackup},
	{"backup stop", rows(ops.ConfigureBackup), onCluster(1, (*crossing).backupRuns), func(w *crossing, _ *tenant) {
		w.ask(nil, property.Backup)
		stop := callFor((*client.Client).ConfigureBackup, catalog.Backup{})
		if w.lacksQuorum() {
			stop = func(ctx context.Context, c *client.Client) error { return c.ForceStopBackup(ctx) }
		}
		w.must(w.give(stop))
		w.forgetSaved()
	}},
}

func (w *crossing) setKeyspace(k *tenant, name, value string) {
	w.ask(k, name)
	err := w.give(func(ctx context.Context, c *client.Client) error {
		return c.SetKeyspace(ctx, k.name, name, value)
	})
	isSet := w.unlessRefused(err, protocol.ClassPrecondition)
	if isSet && name == "audit-writes" && k.occupant != nil {
		k.occupant.audits = value == "on"
	}
}

// setting draws one of several NAME=VALUE.
func (w *crossing) setting(all ...string) (name, value string) {
	name, value, _ = strings.Cut(oneOf(w, all...), "=")
	w.note("%s=%s", name, value)
	return name, value
}

// unlessRefused ends the seed unless err is nil or one of these refusals. After a refusal nothing
// may have changed.
func (w *crossing) unlessRefused(err error, refusals ...client.Class) (done bool) {
	w.t.Helper()
	if e, ok := errors.AsType[*client.Error](err); ok && slices.Contains(refusals, e.Class) {
		w.note("(refused: %v)", err)
		clear(w.asked)
		return false
	}
	w.must(err)
	return true
}

func (w *crossing) configureBackup(*tenant) {
	w.ask(nil, property.Backup)
	for _, c := range w.contents { // a new series may leave a gap
		c.heldFrom = 0
	}
	settings := catalog.Backup{To: w.bucket, EverySeconds: oneOf[int64](w, 0, 10), Series: oneOf[uint64](w, 0, 1)}
	w.note("with every=%d series=%d", settings.EverySeconds, settings.Series)
	if w.recipient != "" {
		settings.Recipients = []string{w.recipient}
	}
	w.must(w.give(callFor((*client.Client).ConfigureBackup, settings)))
}

// forgetSaved gives up what the model knows of the saved catalogs.
func (w *crossing) forgetSaved() {
	w.stays = nil
	for _, k := range w.tenants {
		k.saved = nil
		k.previous = nil
	}
}
