//go:build integration

package crossings

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"path/filepath"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/property"
	"flotilla/internal/format/stage"
	"flotilla/server/backup"
)

const (
	restoreEarlier = "restore an earlier keyspace"
	copyImmutable  = "copy what is set aside"
	moveBackup     = "the backup moves"
)

// reuseSteps pass a name from one tenant to another, and bring earlier ones back. The first three
// give several commands with no time in between, so no saved catalog need separate those.
var reuseSteps = []crossingStep{
	{"the tenant leaves", nil, func(w *crossing, k *tenant) int {
		return weightIf(w.works(k) && w.hasOtherTenants(k), 15)
	}, (*crossing).leave},
	{"another tenant comes", nil, onTenant(8, canBeMade), (*crossing).welcome},
	{"the tenant changes", nil, onTenant(12, func(w *crossing, k *tenant) bool {
		return !w.covers(k.name) && w.works(k) && w.takesGroups()
	}), func(w *crossing, k *tenant) {
		w.leave(k)
		w.welcome(k)
	}},
	{restoreEarlier, nil, func(w *crossing, k *tenant) int {
		return weightIf(len(w.staysOf(k)) > 0, 4+weightIf(w.hasOtherTenants(k), 16)+weightIf(!k.exists(), 25))
	}, func(w *crossing, k *tenant) {
		all := w.staysOf(k)
		// The last keyspace of a name has a step of its own, so draw the others twice as often.
		all = append(all, filtered(all, func(s *stay) bool { return s.group != k.former })...)
		w.restoreStay(k, oneOf(w, all...), oneOf(w, false, false, true))
	}},
	{"reuse", rows(ops.ReuseName.Op), onTenant(2, nameFree), func(w *crossing, k *tenant) {
		w.note("%s", k.name)
		w.reuse(k, oneOf(w, false, true))
	}},
	{copyImmutable, rows(ops.Copy), onTenant(10, func(w *crossing, k *tenant) bool {
		return w.other == nil && canBeMade(w, k) && len(w.immutableOf(k)) > 0
	}), (*crossing).copyImmutable},
	{"resume what is set aside", rows(ops.Resume), onTenant(4, func(w *crossing, k *tenant) bool {
		return w.other == nil && w.takesGroups() && len(w.immutableOf(k)) > 0
	}), (*crossing).resumeImmutable},
	{moveBackup, rows(ops.ConfigureBackup), func(w *crossing, _ *tenant) int {
		return weightIf(w.other == nil && !w.backup.IsZero() && w.isWell(), 2+weightIf(w.bucketAway, 8))
	}, (*crossing).moveBackup},
}

// leave frees a name in any way. The tenant often withdraws a CA just before.
func (w *crossing) leave(k *tenant) {
	ca := oneOf(w, 0, 1)
	if k.trusts[ca] {
		w.note("(distrust CA %d)", ca)
		w.distrust(k, ca)
	}
	way := oneOf(w, "delete", "delete", "delete --revoke", "delete --unsafe-force", "set aside", "set aside")
	w.note("(%s)", way)
	stepIn(slices.Concat(keyspaceSteps, asideSteps), way).do(w, k)
}

func stepIn(all []crossingStep, name string) crossingStep {
	return all[slices.IndexFunc(all, func(s crossingStep) bool { return s.name == name })]
}

// welcome gives a name to a new tenant in any way, mostly with a CA that its last tenant did not
// trust in the end.
func (w *crossing) welcome(k *tenant) {
	cas := []int{0, 1}
	for ca := range w.cas {
		if k.previous != nil && !k.previous.last.trusts[ca] {
			cas = append(cas, ca)
		}
	}
	ways := steps("create", byApply, byLibrary)
	if len(w.originals()) > 0 {
		ways = append(ways, "copy", "export and import", "restore a file")
	}
	if w.canFollow(k) && !w.covers(k.name) {
		ways = append(ways, "follow", "follow", "follow")
	}
	w.giveFor(k, oneOf(w, ways...), oneOf(w, cas...))
	if oneOf(w, false, true) {
		w.setKeyspace(k, "audit-writes", "on")
	}
}

func (w *crossing) giveFor(k *tenant, way string, ca int) {
	w.note("(%s with CA %d)", way, ca)
	stepIn(slices.Concat(keyspaceSteps, linkSteps), way).do(w, k)
	w.trust(k, ca, false)
}

// staysOf returns the moments of its earlier keyspaces to which a name can be restored now.
func (w *crossing) staysOf(k *tenant) []*stay {
	// A backup that has not caught up may lack a last policy.
	if !w.hasSavedCatalog() || !w.administrable() || !w.takesGroups() {
		return nil
	}
	if k.exists() && (k.occupant == nil || !w.works(k)) {
		return nil
	}
	return filtered(w.stays, func(s *stay) bool {
		// Under a free name, a former location would also bring its revocations back.
		return s.name == k.name && s.group != k.group && (k.exists() || s.source.URL == w.bucket)
	})
}

// hasOtherTenants reports whether a name can be restored to the time of a tenant that has left.
func (w *crossing) hasOtherTenants(k *tenant) bool {
	return slices.ContainsFunc(w.staysOf(k), func(s *stay) bool { return s.occupant != k.occupant })
}

// restoreStay is `keyspace restore --at`. If insists is set, the operator answers a refusal with
// --other-tenant.
func (w *crossing) restoreStay(k *tenant, s *stay, insists bool) {
	w.note("(%v, group %d)", s.occupant, s.group)
	saved := w.readMoment(s.source, k.name, backup.Moment{Time: s.at})
	defer saved.close()
	if saved.state.Group != s.group {
		w.failf("the backup gives group %d for a time at which %s was group %d", saved.state.Group, k.name, s.group)
	}
	w.must(s.content.compare(saved.stored.keys, s.revision))

	w.reused[fromFormerPlace] += weightIf(s.source.URL != w.bucket, 1)
	w.reused[afterMove] += weightIf(s.at.IsZero(), 1)
	if k.exists() {
		w.restoreStayInPlace(k, s, saved, insists)
		return
	}
	w.reused[earlierReturned] += weightIf(s.occupant != k.previous, 1)
	due := w.rulingOn(k, s.occupant)
	if insists && due == mustRefuse {
		if w.isRefused(k, byRestore, due, func() error { return errOf(w.giveRestore(k, saved.request)) }) {
			w.insist(&saved)
		}
		w.reserve(k.name, mustPass, nil)
		due = mustPass
	}
	w.bringBack(k, saved, s.occupant, due, w.dueTerms(s.occupant))
}

func (w *crossing) insist(saved *savedMoment) {
	w.note("--other-tenant")
	w.reused[overriddenByFlag]++
	saved.request.OtherTenant = true
}

// restoreStayInPlace demands a refusal exactly if the name has another tenant now.
func (w *crossing) restoreStayInPlace(k *tenant, s *stay, saved savedMoment, insists bool) {
	due := mustPass
	if s.occupant != k.occupant {
		due = mustRefuse
	}
	var group flotilla.GroupID
	restore := func() (err error) {
		group, err = w.giveRestore(k, saved.request)
		return err
	}
	c := saved.stored.content()
	if w.isRefused(k, inPlace, due, restore) {
		if !insists {
			return
		}
		w.insist(&saved)
		w.must(restore())
		w.hand(c, k)
	}
	w.toVisit[k.name] = true
	w.restored(k, group, c)
}

// immutableOf returns the keyspaces that have lost a name, have a quorum, and are not being
// deleted.
func (w *crossing) immutableOf(k *tenant) (all []catalog.Group) {
	for g := range w.view().Live() {
		isImmutable := g.Stage() == stage.Replaced || g.Stage() == stage.Kept
		if isImmutable && g.FormerName == k.name && w.hasQuorum(g.ID) {
			all = append(all, *g)
		}
	}
	return all
}

// copyImmutable copies a keyspace that has lost its name to that name.
func (w *crossing) copyImmutable(k *tenant) {
	immutable := oneOf(w, w.immutableOf(k)...)
	w.note("%s to", immutable.Name)
	c := w.stored(immutable.ID).content()
	group := w.giveName(k, byCopy, w.rulingOn(k, w.occupantOf[immutable.ID]), func() (flotilla.GroupID, error) {
		return w.importKeyspace(k, func(ctx context.Context, c *client.Client) (client.Imported, error) {
			return c.CopyKeyspace(ctx, immutable.Name, k.name, 0)
		})
	})
	w.ask(k)
	k.revision = 0
	w.moveInWithData(k)
	w.hand(c, k)
	w.named(k, group, c)
}

// resumeImmutable resumes a keyspace that has lost its name. The result must have the same keys,
// show them to no stranger, and take a write that the backup gets. From then on only the ledger and
// the readers of the whole cluster look at it.
func (w *crossing) resumeImmutable(k *tenant) {
	immutable := oneOf(w, w.immutableOf(k)...)
	w.note("%s", immutable.Name)
	want := w.stored(immutable.ID).keys
	w.must(w.giveAt(w.operator, lengthy, func(ctx context.Context, c *client.Client) error {
		return c.SetKeyspaceSuspended(ctx, immutable.Name, false)
	}))
	w.awaitCatalog()
	group, _ := w.view().Keyspace(immutable.Name)
	w.awaitQuorum(immutable.Name, group)
	if got := w.stored(group).keys; !maps.Equal(got, want) {
		w.failf("%s is resumed with the keys %v, want %v", immutable.Name, got, want)
	}
	w.checkVisitors(immutable.Name, w.visitors(k.name), true)

	key := w.nextKey()
	conn := w.dialKeyspace(w.anyNode(), immutable.Name)
	defer conn.Close()
	put := &pb.PutRequest{Key: []byte(key), Value: []byte(key)}
	w.eventually(time.Second, func() error { return errOf(pb.NewKVClient(conn).Put(w.within(putTimeout), put)) })
	w.acknowledged(key, immutable.Name, group)
	w.reused[resumedCopy]++
	if w.backupRuns() {
		w.awaitInBackup(immutable.Name, w.stored(group).keys)
	}
}

// awaitInBackup waits until the latest state of a name in the backup has exactly these keys.
func (w *crossing) awaitInBackup(name string, want map[string]int64) {
	w.eventually(shipRound, func() error {
		got := restoreKeyspace.run(w.ctx(), query{source: w.backupSource(), keyspace: name})
		if got.err != nil {
			return fmt.Errorf("the backup does not give %s: %w", name, got.err)
		}
		if keys := got.keyspaces[name].state.keys; !maps.Equal(keys, want) {
			return fmt.Errorf("the backup has %s with the keys %v, want %v", name, keys, want)
		}
		return nil
	})
}

// moveBackup gives the backup a new location, also during an outage. That must get the keyspaces
// which have lost their name and still exist.
func (w *crossing) moveBackup(*tenant) {
	// The former location knows the last policy only of the tenants that have left for good.
	isSaved := w.isSaved()
	w.forgetStays(func(s *stay) bool { return !isSaved || s.at.IsZero() || w.tenant(s.name).occupant == s.occupant })
	immutableKeys := map[*tenant]map[string]int64{}
	for _, k := range w.tenants {
		k.saved = nil
		if k.previous != nil && w.view().NameOf(k.former) != "" {
			immutableKeys[k] = w.stored(k.former).keys
		}
	}

	w.ask(nil, property.Backup)
	settings := catalog.Backup{To: filepath.Join(w.t.TempDir(), "bucket"), Recipients: w.backup.Recipients}
	w.addBucket(settings.To)
	w.must(w.give(callFor((*client.Client).ConfigureBackup, settings)))
	w.awaitCatalog()
	w.noteNewLocation(settings.To)

	for _, k := range w.tenants {
		keys, isImmutable := immutableKeys[k]
		if !isImmutable {
			continue
		}
		w.awaitInBackup(k.name, keys)
		w.stays = append(w.stays, &stay{
			occupant: k.previous,
			group:    k.former,
			source:   w.backupSource(),
			content:  &content{writes: keys},
			revision: math.MaxInt64,
		})
	}
}

// noteNewLocation gives up what the model knows of the content of the backup.
func (w *crossing) noteNewLocation(path string) {
	w.bucket = path
	w.bucketAway = false
	w.noteBackupSettings()
	clear(w.objects)
	for _, c := range w.contents {
		c.heldIn = ""
	}
	for i := range w.catalogs {
		w.catalogs[i].savedIn = ""
	}
}

// In TestCrossings most steps are about other things. These seeds draw only what bears on whose
// keys and policy a name has.
func TestNamesAreUsedAgain(t *testing.T) {
	reused := reuseTally{}
	seeds := eachSeed(t, 0, 30, func(t *testing.T, seed uint64) {
		w := newCrossing(t, seed, cmp.Or(*crossingSites, 1+weightIf(seed%3 == 0, 1)), false)
		w.reused, w.disturbed = reused, map[string]int{}
		w.drawsOnly = steps(
			"restore from the backup", "restore a file", "copy", "export and import", byApply, byLibrary,
			"delete", "set aside",
			"trust", "distrust", "open", "close", "suspend", "resume", "revoke all", "unrevoke",
			"finalize", "bucket fails", "bucket returns", "backup configure", "backup stop",
		)
		if w.other != nil {
			w.drawsOnly = append(w.drawsOnly,
				"follow", byFollowAnew, "switch", "finish", "go back", "declare the standby", "switch --all",
				followAdvice,
			)
		}
		for _, s := range reuseSteps {
			w.drawsOnly = append(w.drawsOnly, s.name)
		}
		for range *crossingLength {
			site, step, k := w.draw()
			site.take(step, k)
		}
	})
	var ways []string
	if seeds >= 300 && *crossingSites == 0 {
		for _, way := range steps(
			byCreate, byApply, byLibrary, byImport, byCopy, byFile, byRestore, byFollow, byFollowAnew, byDeclaration,
		) {
			ways = append(ways, way+refusedSuffix)
		}
		for _, way := range steps(byCopy, byRestore, byFollow, byDeclaration) {
			ways = append(ways, way+returnedSuffix)
		}
	}
	reused.report(t, seeds, 30, ways...)
}

// Release 0.9 fails the first four of these stories, and 0.8 each.
func TestNameIsNoTenant(t *testing.T) {
	tell(t, []story{
		{"every way", oneSite, steps(
			"delete", byApply, "set aside", byLibrary, "delete", "copy", "delete", "export and import", "unrevoke",
		)},
		{"in place over the next tenant", oneSite, steps(
			"trust only CA 0", "delete, and create for CA 1", "restore the first", "insist on the first",
		)},
		{"in place after a revocation", oneSite, steps("delete --revoke", "create", "restore the first")},
		{"after a later tenant", oneSite, steps(
			"trust only CA 0", "restore from the backup", "delete, and create for CA 1", "delete", "restore the first",
		)},
		{"after a withdrawal", oneSite, steps(
			"trust only CA 0", "bucket fails", "distrust CA 0, and delete", "bucket returns", "restore the first",
		)},
		{"after a move", oneSite, steps("bucket fails", "delete", moveBackup, "restore the first")},
		{"resumed after a move", oneSite, steps("set aside", moveBackup, "resume what is set aside")},
	}, tenantStorySteps...)
}

func TestNextTenantOfAFormerSourceReadsNothingThatHasFailedOver(t *testing.T) {
	tell(t, []story{{"reuse", twoCAs, steps("east: switch --all", "west: pass the name on")}},
		crossingStep{"pass the name on", nil, onTenant(1, nameTaken), func(w *crossing, k *tenant) {
			stepIn(keyspaceSteps, "delete").do(w, k)
			w.reuse(k, false)
			w.create(k)
		}},
	)
}

// tenantStorySteps are those of reuseSteps with nothing left to chance.
var tenantStorySteps = []crossingStep{
	{"trust only CA 0", nil, onTenant(1, nameTaken), func(w *crossing, k *tenant) {
		w.trust(k, 0, false)
		w.distrust(k, 1)
	}},
	{"distrust CA 0, and delete", nil, onTenant(1, nameTaken), func(w *crossing, k *tenant) {
		w.distrust(k, 0)
		stepIn(keyspaceSteps, "delete").do(w, k)
	}},
	{"delete, and create for CA 1", nil, onTenant(1, nameTaken), func(w *crossing, k *tenant) {
		stepIn(keyspaceSteps, "delete").do(w, k)
		w.giveFor(k, "create", 1)
	}},
	restoreFirst("restore the first", false),
	restoreFirst("insist on the first", true),
}

// restoreFirst returns the step that restores the earliest keyspace of a name.
func restoreFirst(name string, insists bool) crossingStep {
	hasStay := func(w *crossing, k *tenant) bool { return len(w.staysOf(k)) > 0 }
	return crossingStep{name, nil, onTenant(1, hasStay), func(w *crossing, k *tenant) {
		w.restoreStay(k, w.staysOf(k)[0], insists)
	}}
}
