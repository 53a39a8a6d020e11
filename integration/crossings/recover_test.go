//go:build integration

package crossings

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/carry"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/property"
	catalogrestore "flotilla/internal/host/restore"
	"flotilla/internal/operator/clusterrestore"
	"flotilla/internal/operator/disaster"
	"flotilla/server/backup"
)

const restoreSalvaged = "cluster restore --from directories"

var recoverySteps = []crossingStep{
	{"cluster recover", rows(
		ops.PlanRecovery.Op,
		ops.Recover.Op,
		ops.PlanGroups.Op,
		ops.RecoverGroups.Op,
		ops.RecoverGroup.Op,
		ops.ReviewBackup.Op,
		ops.SettleBackup.Op,
		ops.RestoreGroup.Op,
		ops.DiscardLost.Op,
		ops.RaiseRevision.Op,
	), func(w *crossing, _ *tenant) int {
		switch {
		case w.partitioned(), len(w.in(down, listed, removed)) == 0:
			return 0
		case w.lacksQuorum():
			return 50
		}
		return 3
	}, (*crossing).recoverCluster},
	{"cluster restore --from the backup", nil, when(2, func(w *crossing) bool {
		return w.backupRuns() &&
			slices.ContainsFunc(w.catalogs, func(c seenCatalog) bool { return c.savedIn == w.timeline })
	}), func(w *crossing, _ *tenant) { w.restoreCluster(false) }},
	{restoreSalvaged, nil, when(2, always), func(w *crossing, _ *tenant) { w.restoreCluster(true) }},
	{"the gone nodes start", nil, onCluster(8, func(w *crossing) bool {
		return len(w.shutOut) > 0 && !w.partitioned() && w.nodes[w.witness] == up
	}), (*crossing).startGoneNodes},
}

// remains is what a recovery has to work with. The model takes it from the nodes before the
// recovery, and not from what that reports.
type remains struct {
	// catalog is the index up to which group 0 is kept.
	catalog flotilla.Index
	// applied has the highest revision of each keyspace among the survivors, and the highest index
	// of each other group.
	applied map[flotilla.GroupID]int64
	// fenced has the keyspaces whose fence the survivors know of.
	fenced map[flotilla.GroupID]bool
	// readsBucket says that the recovery knows of the backup, and can read it.
	readsBucket bool
	// commands has the most that a survivor has applied of each of the embedder's groups, and
	// keptQuorum those of them that must lose nothing. isArchive says that commands has instead
	// what they had when an archive was saved.
	commands   map[flotilla.GroupID][]string
	keptQuorum map[flotilla.GroupID]bool
	isArchive  bool
}

func (w *crossing) survivors() remains {
	view := w.view()
	r := remains{
		catalog:     view.Applied,
		applied:     map[flotilla.GroupID]int64{},
		readsBucket: w.backupRuns() && !view.Backup().IsZero(),
	}
	r.fenced = map[flotilla.GroupID]bool{}
	for _, k := range filtered(w.tenants, func(k *tenant) bool {
		return k.fence == fenced && w.machine(k.group) != nil
	}) {
		r.fenced[k.group] = w.stored(k.group).head.Fenced()
	}

	for g := range view.Live() {
		_, replica := w.furthest(g.ID)
		r.applied[g.ID] = int64(replica.Applied)
		if g.Kind == catalog.KeyspaceKind {
			r.applied[g.ID] = 0
			if w.machine(g.ID) != nil {
				_, r.applied[g.ID] = w.machine(g.ID).Latest()
			}
		}
	}
	w.addOwnSurvivors(&r)
	return r
}

// floor returns the revision up to which a recovery must keep a keyspace, whatever it announces.
func (r remains) floor(w *crossing, k *tenant) int64 {
	if r.readsBucket && k.heldIn == w.timeline {
		return max(r.applied[k.group], k.held)
	}
	return r.applied[k.group]
}

// keepsFence reports whether a recovery has the fence of a keyspace to work with.
func (r remains) keepsFence(w *crossing, k *tenant) bool {
	return r.fenced[k.group] || r.readsBucket && k.heldIn == w.timeline && k.heldFence
}

func (w *crossing) recoverCluster(*tenant) {
	// The command takes a node that the survivors have never heard of for a mistake, and
	// refuses it.
	w.recoverWithout(filtered(w.in(down, listed, removed), func(id flotilla.NodeID) bool { return w.member(id).ID == id }))
}

// recoverWithout runs `cluster recover`, and names these nodes as gone. It returns the groups
// that the command has dealt with.
func (w *crossing) recoverWithout(known []flotilla.NodeID) []ops.GroupRecovery {
	left, kv := w.survivors(), w.kvGroup()
	staysListed := func(id flotilla.NodeID) bool {
		return w.nodes[id] == listed && w.member(id).ID == id && !slices.Contains(known, id)
	}
	gone := slices.DeleteFunc(w.in(down, listed, removed), staysListed)
	w.note("--gone %s", ops.NodeList(known))
	w.dropNativeClient()
	var planned []ops.GroupRecovery
	run := func(q disaster.Request) (disaster.Result, error) {
		q.Gone = known
		q.Confirm = func(plan *disaster.Result) error {
			planned = slices.Clone(plan.Groups)
			return nil
		}
		return w.callRecover(w.within(10*time.Minute), w.nativeClient(), q)
	}
	if oneOf(w, false, false, true) {
		_, err := run(disaster.Request{DryRun: true})
		if !w.bucketAway || !errors.Is(err, disaster.ErrBackupUnreadable) {
			w.must(err)
		}
	}

	mustRefuse := w.bucketAway && !w.view().Backup().IsZero() && slices.ContainsFunc(w.tenants, func(k *tenant) bool {
		return left.applied[k.group] > 0 && k.exists() && !w.hasQuorum(k.group)
	})
	said := announcement{keyspaces: map[string]bool{}}
	if !w.bucketAway {
		w.attemptRecovery(known, &said, kv)
	}
	result, err := run(disaster.Request{})
	if mustRefuse && !errors.Is(err, disaster.ErrBackupUnreadable) {
		w.failf("the backup cannot be read, and the recovery goes on: %v", err)
	}
	if err != nil && w.bucketAway {
		if !errors.Is(err, disaster.ErrBackupUnreadable) {
			w.listen(&said, result, kv)
		}
		w.note("--without-backup")
		result, err = run(disaster.Request{WithoutBackup: true})
	}
	if slices.ContainsFunc(result.Groups, isLeftToTheOperator) {
		w.listen(&said, result, kv)
		w.note("--without-backup, for a replaced keyspace")
		result, err = run(disaster.Request{WithoutBackup: true})
	}

	_, said.incomplete = errors.AsType[*disaster.IncompleteError](err)
	if !said.incomplete {
		w.must(err)
	}
	w.listen(&said, result, kv)
	w.logRivalOrders(planned, result.Groups)
	ownProblems := groupProblems{}
	for _, g := range result.Groups {
		w.logRestore(g)
		// A node that has missed a deletion still knows of the uploads, and cannot tell their purge
		// from a loss.
		isInBackup := g.From == ops.FromBackup && !slices.Contains(w.purged, g.Backup.Group)
		if !g.Done && w.isOwnGroup(g.Group) {
			ownProblems[g.Group] = g.Problem
		} else if !g.Done && (len(g.Survivors) > 0 || g.Group == kv || isInBackup) {
			w.failf("%s is not back, although the recovery has all that it needs: %s", g.Name(), g.Problem)
		}
	}

	w.shutOut, w.witness = w.in(down), w.in(up)[0]
	for _, id := range gone {
		w.nodes[id] = removed
	}
	w.giveUpOwnGroups(ownProblems, left)
	w.account(left, kv, said)
	return result.Groups
}

// isLeftToTheOperator reports whether a recovery has not chosen between a keyspace and its lost
// successor, because each may have writes that the other lacks.
func isLeftToTheOperator(g ops.GroupRecovery) bool {
	return !g.Done && strings.Contains(g.Problem, "the lost nodes had replaced it")
}

// isStalled reports whether a recovery has refused to give up a replica that a group needs.
func isStalled(err error) bool { return errors.As(err, new(*disaster.StalledError)) }

// recoverForGood runs a recovery whose nodes are gone for good, even if a group needs them.
func recoverForGood(ctx context.Context, c *client.Client, q disaster.Request) (disaster.Result, error) {
	result, err := disaster.Recover(ctx, c, q)
	if isStalled(err) {
		q.AcceptLoss = true
		return disaster.Recover(ctx, c, q)
	}
	return result, err
}

// callRecover is `cluster recover --accept-empty`.
func (w *crossing) callRecover(ctx context.Context, c *client.Client, q disaster.Request) (disaster.Result, error) {
	bucket := disaster.NewBackup(c, disaster.BackupOptions{
		Source: backup.Source{IdentityFiles: w.backupSource().IdentityFiles}, WithoutBackup: q.WithoutBackup,
	})
	defer bucket.Close()
	q.AcceptEmpty, q.Backup = true, bucket
	q.Intercept = func(c *client.Client) disaster.Cluster { return loggingClient{c, w} }
	return recoverForGood(ctx, c, q)
}

// attemptRecovery makes the first attempt of a disturbed step, and adds what that has said.
func (w *crossing) attemptRecovery(gone []flotilla.NodeID, said *announcement, kv flotilla.GroupID) {
	var result disaster.Result
	first, tried := w.attempt(drawnOut, func(ctx context.Context, c *client.Client) (err error) {
		result, err = w.callRecover(ctx, c, disaster.Request{Gone: gone})
		return err
	})
	if !tried || first.err != nil && outcomeOf(first.err) != uncertain {
		return
	}
	// The repetition names each group that is not back, and need not name the others.
	for i := range result.Groups {
		result.Groups[i].Done = true
	}
	w.listen(said, result, kv)
	w.dropNativeClient()
}

// listen adds what a run of the recovery has said.
func (w *crossing) listen(said *announcement, result disaster.Result, kv flotilla.GroupID) {
	said.notes = append(said.notes, result.Notes...)
	for _, g := range result.Groups {
		w.note("[%s from %s%s]", g.Name(), g.From, map[bool]string{false: ", not back"}[g.Done])
		said.keyspaces[g.Keyspace], said.kv = g.Done, said.kv || g.Group == kv
		if isLeftToTheOperator(g) {
			said.leftToOperator = append(said.leftToOperator, g.Keyspace)
		}
	}
}

// restoreCluster loses all nodes, and makes a new cluster from the backup or from the directories
// of the nodes that were up.
func (w *crossing) restoreCluster(fromDirectories bool) {
	left, kv := w.survivors(), w.kvGroup()
	request := clusterrestore.Request{Backup: w.backupSource(), AcceptLoss: true, WithoutBackup: w.bucketAway}
	for _, id := range w.in(up) {
		request.From = append(request.From, w.cluster.Node(id).Dir)
	}

	request.Backup.Timeline = ""
	if !fromDirectories {
		request.From = []string{w.bucket}
		request.Backup.Timeline = w.timeline
		left = remains{readsBucket: true}
		for _, c := range filtered(w.catalogs, func(c seenCatalog) bool { return c.savedIn == w.timeline }) {
			left.catalog = c.index
		}
	}

	w.lose(w.in(up, cutOff))
	if w.partitioned() {
		w.endPartition()
	}

	savedLevel := ""
	if fromDirectories {
		request.From = w.salvaged(request.From)
	} else {
		savedLevel = w.savedLevel(request.Backup)
	}

	w.dropNativeClient()
	said := announcement{keyspaces: map[string]bool{}, kv: true, all: true}
	restored := false
	w.adopt(w.cluster.Beside(w.options(1, func(c *flotilla.Config) {
		c.InitialCluster, c.Groups = nil, 0
		if restored {
			return
		}

		restored = true
		request.Node = catalogrestore.Config{
			Dir:    c.Dir,
			NodeID: c.NodeID,
			Nodes:  map[flotilla.NodeID]string{c.NodeID: c.Listen},
			TLS:    c.TLS,
		}
		result, err := clusterrestore.Run(w.ctx(), request)
		w.must(err)
		for _, g := range result.Groups {
			said.keyspaces[g.Keyspace] = g.From != ""
		}
		said.notes = append(result.Notes, result.Restored.Notes)
	})))
	w.shutOut = nil
	if said.says("not carried over: the " + property.Backup) {
		w.ask(nil, property.Backup)
	}
	if said.says("not carried over: the " + property.Standby) {
		w.ask(nil, property.Standby)
	}
	w.awaitElections()
	if !fromDirectories && carry.ClusterValues(w.view())[levelProperty] == savedLevel {
		w.ask(nil, levelProperty)
	}
	w.account(left, kv, said)
}

// savedLevel returns the upgrade level of the newest catalog in a backup. It may be older than the
// cluster's, because a change of the level alone is not saved.
func (w *crossing) savedLevel(source backup.Source) string {
	r, err := backup.Open(w.ctx(), source)
	w.must(err)
	defer r.Close()
	saved, err := r.NewestCatalog(w.ctx())
	w.must(err)
	return carry.ClusterValues(saved)[levelProperty]
}

func (w *crossing) dropNativeClient() {
	if w.native != nil {
		_ = w.native.Close()
		w.native = nil
	}
}

// announcement is what a recovery has said.
type announcement struct {
	// keyspaces has those that it has named, and whether each is back. all says that it concerns
	// every keyspace, and kv that group.
	keyspaces map[string]bool
	all, kv   bool
	notes     []string
	// leftToOperator has the keyspaces that the operator has preferred to their lost successors.
	leftToOperator []string
	// incomplete says that some group is not back.
	incomplete bool
}

func (a announcement) says(words string) bool {
	return slices.ContainsFunc(a.notes, func(n string) bool { return strings.Contains(n, words) })
}

// account holds the cluster after a recovery against what that had to work with and what it has
// said. It then takes the losses into the model.
func (w *crossing) account(left remains, kv flotilla.GroupID, said announcement) {
	w.eventually(time.Second, func() error {
		if !w.administrable() {
			return errors.New("group 0 has no quorum after the recovery")
		}
		return nil
	})
	w.awaitCatalog()
	w.interrupt(func(*modelClient) bool { return true })
	w.ask(nil, "maintenance")
	kept := len(w.catalogs) - 1
	for kept > 0 && w.catalogs[kept].index > left.catalog {
		kept--
	}

	possible, last := w.catalogs[kept:], w.catalogs[len(w.catalogs)-1]
	// A recovery also repeats the restrictions that an earlier one has lost while it could not read
	// the backup.
	changed := len(possible) > 1 || said.says("repeated from the backup's later catalog")
	for _, k := range w.tenants {
		was := *k
		w.accountKeyspace(k, left, possible[0].groups[k.name] == k.group, said)
		w.noteOrigin(k, &was, said.all)
		for words, name := range map[string]string{
			"the suspension of": property.Suspension,
			"the closing of":    property.Open,
		} {
			if said.says("later catalog: " + words + " keyspace " + k.name) {
				w.asked[propertyOf{k.name, name}] = true
			}
		}
		if changed {
			w.adoptTerms(k, was, left.readsBucket && last.savedIn == w.timeline)
		}

		k.saved = nil
		if k.heldIn != w.timeline || !left.readsBucket || said.all {
			k.heldIn = ""
		}
	}

	if changed {
		w.forgetOccupants()
	} else if said.all {
		w.forgetSaved()
	}

	if said.kv {
		w.accountKV(left.applied[kv])
	}
	w.accountEmbedder(left, said.all)
	if changed {
		w.adoptRevocations(left.readsBucket && last.savedIn == w.timeline)
	}

	now := w.observe().values
	for _, p := range slices.Concat(slices.Collect(maps.Keys(now)), slices.Collect(maps.Keys(last.values))) {
		w.asked[p] = w.asked[p] ||
			slices.ContainsFunc(possible, func(c seenCatalog) bool { return c.values[p] == now[p] })
	}
	last.savedIn = ""
	w.catalogs = []seenCatalog{last}
}

// accountKeyspace is account for one name. known says that the catalog which was kept has the
// name's last keyspace, or its deletion.
func (w *crossing) accountKeyspace(k *tenant, left remains, known bool, said announcement) {
	floor, keepsFence, was := left.floor(w, k), left.keepsFence(w, k), *k.content
	group, _ := w.view().Keyspace(k.name)
	back, named := said.keyspaces[k.name]
	superseded := said.says("keyspace " + k.name + " continues from the survivors' state")
	superseded = superseded || slices.Contains(said.leftToOperator, k.name)
	// An incomplete recovery names the lost successor, and leaves the rest to its repetition.
	if said.incomplete && said.says("keyspace "+k.name+" has kept its quorum") {
		w.awaitLeftBehind()
		superseded = true
	}
	switch {
	case known && !named && !said.all && w.covers(k.name) && !k.follows && group > k.group:
		// noteDeclared judges this
	case back && w.hasBecomeStandby(k, group):
		// and this too
	case known && !named && (!said.all || !k.exists()):
		copiedAgain := k.follows && group > k.group
		if !copiedAgain && (group != k.group || k.exists() && !w.hasQuorum(group)) {
			w.failf("the recovery has not named %s, which was group %d, and is group %d with a quorum: %t",
				k.name, k.group, group, w.hasQuorum(group))
		}
	case k.exists() && floor > 0 && !superseded:
		if !back {
			w.failf("%s is not back, although the survivors or the backup had it up to revision %d", k.name, floor)
		}
		w.accountWrites(k, group, floor)
		w.accountLink(k, was, keepsFence, said.all)
	default:
		// nothing is left of it, or the catalog has gone back to before it got its name or
		// was deleted
		w.asked[propertyOf{k.name, ""}] = true
		w.noteReplaced(k, false)
		w.moveOut(k, false)
		w.reserve(k.name, eitherWay, nil)
		if group != 0 && group < cmp.Or(k.group, k.former) && !named && !said.all {
			w.accountLostSuccessor(k, left, said)
		}
		*k = (tenant{
			name:     k.name,
			group:    group,
			content:  &content{writes: map[string]int64{}},
			terms:    k.terms,
			revision: k.revision,
		})
		if back || k.exists() && !named {
			w.awaitQuorum(k.name, group)
			k.content = w.stored(group).content()
		}
		w.contents[group] = k.content
		if !k.exists() {
			k.terms = terms{}
			delete(w.contents, 0)
		}
	}
	if k.quota == 0 && w.works(k) {
		w.setQuota(k)
	}
}

// hasBecomeStandby reports whether the declaration has replaced a fenced keyspace with a copy, as
// soon as the recovery had brought it back. group has its name now.
func (w *crossing) hasBecomeStandby(k *tenant, group flotilla.GroupID) bool {
	if !w.covers(k.name) || k.follows || k.fence == unfenced || group <= k.group {
		return false
	}
	w.awaitQuorum(k.name, group)
	return w.stored(group).link.Follows()
}

// awaitLeftBehind fails unless the status warns that the backup has what a recovery has lost.
func (w *crossing) awaitLeftBehind() {
	isWarning := func(f protocol.Finding) bool { return f.Code == findings.BackupLeftBehind.Code }
	w.eventually(shipRound, func() error {
		st, err := w.operator().Survey(w.ctx())
		if err == nil && !slices.ContainsFunc(st.Findings, isWarning) {
			return fmt.Errorf("the status does not warn of the lost successor: %+v", st.Findings)
		}
		return err
	})
}

// accountLostSuccessor is for a name that has gone back to an earlier keyspace, which has kept its
// quorum. The revision may fall only for a successor that no readable backup has, since nothing
// that is left tells it from a restore that never happened. The manual then tells the operator to
// restart the clients.
func (w *crossing) accountLostSuccessor(k *tenant, left remains, said announcement) {
	notSaved := !left.readsBucket || k.exists() && k.heldIn != w.timeline
	leftNoTrace := notSaved && !said.says("keyspace "+k.name+" has kept its quorum")
	if leftNoTrace {
		w.note("(the clients of %s restart)", k.name)
		k.revision = 0
	}
}

func (w *crossing) awaitQuorum(name string, group flotilla.GroupID) {
	w.eventually(time.Second, func() error {
		if group == 0 || !w.hasQuorum(group) {
			return errors.New(name + " has no quorum after the recovery")
		}
		return errOf(w.cluster.Node(w.anyNode()).Host.Group(group).Query(
			w.within(crossingElection), mvccwire.Request(mvccwire.OpSummary, nil),
		))
	})
	time.Sleep(applyDelay) // the model reads a replica, which need not be the one that has answered
}

// accountWrites checks that a keyspace has come back with all up to the revision floor.
func (w *crossing) accountWrites(k *tenant, group flotilla.GroupID, floor int64) {
	w.awaitQuorum(k.name, group)
	got := w.stored(group)
	// it may have more from its source by now, or a new copy, so noteCopy judges its keys
	if got.link.Follows() {
		maps.DeleteFunc(k.writes, func(_ string, revision int64) bool { return revision > floor })
	} else if err := k.compare(got.keys, floor); err != nil {
		w.failf("the survivors or the backup had %s up to revision %d, but after the recovery %v", k.name, floor, err)
	}

	now := *k.content
	if floor <= k.changed {
		now = *got.content()
		for _, name := range []string{property.Quota, usersProperty, property.Link} {
			w.asked[propertyOf{k.name, name}] = true
		}
	}

	now.writes = got.keys
	if now.follows {
		now.writes = k.writes
	}
	if floor < now.labelled {
		now.labelled = 0
	}
	if group != k.group {
		now.heldIn = ""
	}
	k.group, k.content, w.contents[group] = group, &now, &now
}

// adoptTerms takes the access to a name from a catalog that has lost changes. If the backup had
// those, it must let nobody in again.
func (w *crossing) adoptTerms(k *tenant, was tenant, saved bool) {
	k.terms, k.forgotten = w.termsOf(k.group), !certauth.IsKeyspaceName(w.view(), k.name)
	widened := k.admitsMoreThan(was.terms) || was.suspended && !k.suspended
	if saved && was.exists() && k.exists() && widened && !(k.follows && w.covers(k.name)) {
		w.failf("the backup had %+v for %s, and the recovery gives it %+v", was.terms, k.name, k.terms)
	}
	// it may have the CAs that two catalogs share
	w.asked[propertyOf{k.name, property.Trust}] = true
}

// termsOf returns what the catalog has for a keyspace, or nothing for the group 0 of a free name.
func (w *crossing) termsOf(group flotilla.GroupID) (t terms) {
	g, _ := w.view().FindGroup(group)
	if group != 0 {
		t.open, t.suspended = g.Access.Open, g.Access.Suspended
		for ca := range w.cas {
			t.trusts[ca] = slices.Contains(g.Access.Authorities, catalog.Authority(w.cas[ca].Certificate.Raw))
		}
	}
	return t
}

// adoptRevocations is adoptTerms for the certificates, and for the keyspaces that the CAs are
// bound to.
func (w *crossing) adoptRevocations(saved bool) {
	view := w.view()
	w.ask(nil, property.Revocations)
	for _, c := range filtered(w.clients, func(c *modelClient) bool { return c.certificate() != nil }) {
		was := c.revoked || c.nameRevoked
		c.revoked = isRevoked(view, c.certificate())
		isFormer := c.credential.namesKeyspace() &&
			certauth.CheckTenant(view, c.certificate(), c.keyspace, catalog.Issuer{}) != nil
		c.nameRevoked = !c.revoked && (isFormer || certauth.CheckRevoked(view, c.certificate()) != nil)
		if saved && was && !c.revoked && !c.nameRevoked {
			w.failf("the backup had the revocation of a client of %s with %s, and the recovery has lost it",
				c.keyspace, c.credential)
		}
	}

	for ca := range w.cas {
		for _, name := range tenantNames {
			if name != w.homes[ca] && certauth.IsHome(view, name, w.cas[ca].Certificate) {
				w.setHome(ca, name)
			}
		}
	}
	// a revocation that was repeated covers the certificates of its whole second
	time.Sleep(time.Second)
}

func isRevoked(view *catalog.View, c *x509.Certificate) bool {
	r := certauth.RevocationOf(c)
	_, found := view.FindRevocation(r.Kind, r.Name)
	return found
}

// accountKV checks that kv has come back with all up to the index floor.
func (w *crossing) accountKV(floor int64) {
	w.dropNativeClient()
	got, now := w.kvKeys(), map[string]int64{}
	for key, index := range w.kv {
		if slices.Contains(got, key) {
			// the group may be another one, so the next write tells the index
			now[key] = math.MaxInt64
		} else if index <= floor {
			w.failf("the survivors had kv up to index %d, and it lacks %s of index %d", floor, key, index)
		}
	}
	w.kv = now
}

// startGoneNodes starts the machines that the last recovery has shut out. They must acknowledge
// nothing beside a survivor that they know.
func (w *crossing) startGoneNodes(*tenant) {
	w.note("%v", w.shutOut)
	started := filtered(w.shutOut, func(id flotilla.NodeID) bool { return w.cluster.TryRestart(id) == nil })
	for _, id := range started {
		for _, name := range tenantNames {
			conn := w.cluster.Dial(id, name)
			_, err := pb.NewKVClient(conn).Put(w.within(2*crossingElection), &pb.PutRequest{Key: []byte("lost")})
			_ = conn.Close()
			if err == nil {
				w.failf("node %d was shut out, and acknowledges a write to %s", id, name)
			}
		}
	}
	for _, id := range started {
		w.cluster.Kill(id)
	}
	w.shutOut = nil
}
