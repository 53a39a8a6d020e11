//go:build integration

package crossings

import (
	"cmp"
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/property"
	"flotilla/quictransport/pki"
	"flotilla/server/backup"
)

var crossingEnding = flag.String("crossing-ending", "",
	"how each seed of TestCrossings ends: damage, given-up, clone or none; by default they take turns")

// firstMaintenance is a little more than the time after which a new coordinator of the backup sorts
// the packs and audits the folder.
const firstMaintenance = 5*time.Minute + 20*time.Second

// A change of the backup's settings begins the schedule of its maintenance anew. With about this
// retention, the audit then comes at once, and the next sorting within earlySorting. So the newest
// objects are sorted and not audited, as they are for most of a cluster's timeline.
const (
	shortKeep    = 102 * time.Minute
	earlySorting = 45 * time.Second
)

// bucketModel is the part of a site's model that the readers and the endings need.
type bucketModel struct {
	// withReaders says that readers run beside the steps.
	withReaders bool
	// tried counts the readers that were held and the endings of all seeds.
	tried map[string]int
	// objects has the content of each object that the bucket had after some step, by its key.
	objects map[string][]byte
	// purged has the groups that were purged from any timeline.
	purged []flotilla.GroupID
	// restoredTLS is the certificate for the readers that restore the whole cluster.
	restoredTLS *pki.Source
}

const (
	minutesPass = "some minutes pass"
	auditNow    = "audit"
	shortenKeep = "backup configure --keep"
)

var bucketSteps = []crossingStep{
	// A node that is alone for so long refuses its clients, which the model does not know. A second
	// site makes the minutes expensive.
	{minutesPass, nil, func(w *crossing, _ *tenant) int {
		nobodyIsAlone := !slices.ContainsFunc(w.sites, func(w *crossing) bool {
			return w.partitioned() || w.runs() && !w.administrable()
		})
		return weightIf(w.backupRuns() && nobodyIsAlone, 1+weightIf(w.other == nil, 3))
	}, func(*crossing, *tenant) { time.Sleep(firstMaintenance) }},
	// The manual says that repeating the settings starts an audit.
	{auditNow, rows(ops.ConfigureBackup), onCluster(3, (*crossing).backupRuns), func(w *crossing, _ *tenant) {
		settings := w.view().Backup()
		settings.Series = 0
		w.must(w.operator().ConfigureBackup(w.ctx(), settings))
	}},
	{shortenKeep, rows(ops.ConfigureBackup), onCluster(3, (*crossing).backupRuns), func(w *crossing, _ *tenant) {
		w.ask(nil, property.Backup)
		settings := w.view().Backup()
		settings.Series, settings.KeepSeconds = 0, int64(shortKeep.Seconds())-int64(len(w.history))
		w.must(w.operator().ConfigureBackup(w.ctx(), settings))
		time.Sleep(2 * shipRound) // the audit precedes the writes of the checks
	}},
	{"purge", nil, onTenant(40, func(w *crossing, k *tenant) bool {
		return w.backupRuns() && !k.exists() && w.lastKeyspaceOf(k).heldIn == w.timeline
	}), (*crossing).purge},
	{"backup settle", rows(ops.ShowMissingWrites.Op, ops.SettleMissingWrites.Op), onCluster(1, (*crossing).isSaved), (*crossing).settle},
}

// settle ends the warning about the writes that only an earlier timeline of the backup has.
func (w *crossing) settle(*tenant) {
	w.eventually(shipRound, func() error {
		if err := errOf(ops.SettleMissingWrites.Call(w.ctx(), w.operator(), ops.MissingWritesRequest{})); err != nil {
			return err
		}
		left, err := ops.ShowMissingWrites.Call(w.ctx(), w.operator(), ops.MissingWritesRequest{})
		if err == nil && len(left.Keyspaces) > 0 {
			return fmt.Errorf("the writes that the cluster lacks are settled, and %+v are still listed", left.Keyspaces)
		}
		return err
	})
}

// purge removes the deleted keyspaces of a free name from the backup, as `backup purge --earlier`.
func (w *crossing) purge(k *tenant) {
	w.note("%s", k.name)
	r, err := backup.Open(w.ctx(), w.backupSource())
	w.must(err)
	defer r.Close()
	groups, err := r.Groups(w.ctx(), k.name)
	w.must(err)
	groups = filtered(groups, func(id flotilla.GroupID) bool {
		g, found := w.view().FindGroup(id)
		return !found || g.Deleted
	})
	w.must(errOf(r.Purge(w.ctx(), groups)))

	left, err := r.Groups(w.ctx(), k.name)
	w.must(err)
	for _, id := range groups {
		if slices.Contains(left, id) {
			w.failf("the backup still has group %d of %s after its purge", id, k.name)
		}
		w.release(id)
		if c := w.contents[id]; c != nil {
			c.heldIn = ""
		}
	}
	w.purged = append(w.purged, groups...)
	w.forgetStays(func(s *stay) bool { return slices.Contains(groups, s.group) })
	k.saved = nil
}

// reportFault fails the seed for something that leaves the model intact, so the seed goes on.
func (w *crossing) reportFault(format string, args ...any) {
	w.t.Helper()
	w.t.Errorf("seed %d, step %d (%s): %.3000s",
		w.seed, len(w.history)-1, w.history[len(w.history)-1], fmt.Sprintf(format, args...))
}

// isWell reports whether every group has a quorum, and no node is cut off.
func (w *crossing) isWell() bool { return w.runs() && !w.lacksQuorum() && !w.partitioned() }

// isSaved reports whether the last check has found all of a site that is well in its backup.
func (w *crossing) isSaved() bool { return w.isWell() && w.hasSavedCatalog() }

// hasSavedCatalog reports whether the last check has found the catalog in a backup that runs.
func (w *crossing) hasSavedCatalog() bool {
	return w.backupRuns() && w.catalogs[len(w.catalogs)-1].savedIn == w.timeline
}

// beginWithReaders lets readers run beside all later steps. Some seeds begin with an inventory.
func (w *crossing) beginWithReaders(tried map[string]int) {
	for _, site := range w.sites {
		site.withReaders, site.tried = true, tried
	}
	if w.other == nil {
		if name := pick(w.dice('B'), "", "", auditNow, shortenKeep, shortenKeep); name != "" {
			w.takeIfApplies(name)
		}
	}
}

// endings are taken in turn, so that the first three seeds have one of each kind.
var endings = []string{"none", "clone", "given-up", "damage", "damage", "damage", "damage"}

// endAtTheBucket ends a seed with something that happens to the bucket of one site. The model does
// not follow that, so no step may come after it.
func (w *crossing) endAtTheBucket() {
	dice := w.dice('B')
	site := pick(dice, w.sites...)
	ending := cmp.Or(*crossingEnding, endings[w.seed%uint64(len(endings))])
	if ending == "none" || !site.isWell() {
		return
	}
	if site.backup.IsZero() {
		site.takeIfApplies("backup configure")
	}

	// A second writer would also act on the links of the other site.
	switch {
	case !site.isSaved():
	case ending == "given-up" && w.other == nil && len(w.in(up)) > 1:
		w.endWithGivenUpNodes(dice)
		w.tried[ending]++
	case ending == "clone" && w.other == nil:
		w.endWithClone(dice)
		w.tried[ending]++
	default:
		site.endWithDamage(dice)
	}
}

// checkBucketWasTried fails a long run in which some reader was never held, some ending never
// reached, or some kind of object never lost.
func checkBucketWasTried(t *testing.T, seeds uint64, tried map[string]int) {
	t.Log("readers held, endings and damages:", tried)
	due := []string{"given-up", "clone", "old objects", "recovery after damage"}
	for _, r := range allReaders {
		due = append(due, r.name)
	}
	for kind := range damageWeights {
		due = append(due, "lost "+kind)
	}
	for _, name := range due {
		if isFullRun(seeds) && *crossingEnding == "" && *crossingReaders > 0 && tried[name] == 0 {
			t.Errorf("no seed has tried %q", name)
		}
	}
}

// beginEnding adds a part of an ending to the history.
func (w *crossing) beginEnding(format string, args ...any) {
	w.history = append(w.history, w.prefix()+fmt.Sprintf(format, args...))
	w.note("")
}

// The survivor has missed the deletion, so the recovery looks for the keyspace in the backup.
func TestRecoveryAfterAPurge(t *testing.T) {
	tell(t, []story{{"missed deletion", oneSite, steps(
		"partition", "delete", "purge", "lose the operator's side", "cluster recover",
	)}})
}
