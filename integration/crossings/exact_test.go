//go:build integration

package crossings

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"time"

	"flotilla/server/backup"
)

// way is one way of restoring or verifying a backup that no longer changes.
type way struct {
	*reader
	query query
	// past says that it asks for an earlier moment or a deleted keyspace, of which a verification
	// of the latest state says nothing.
	past bool
}

func (y way) String() string {
	switch m := y.query.moment; {
	case y.reader != restoreKeyspace:
		return y.name
	case !m.Time.IsZero():
		return fmt.Sprintf("%s %s --at @%d", y.name, y.query.keyspace, m.Time.UnixMilli())
	case m.Revision != 0:
		return fmt.Sprintf("%s %s --revision %d", y.name, y.query.keyspace, m.Revision)
	}
	return y.name + " " + y.query.keyspace
}

// waysToRestore returns every reader of the backup, the restore of each name, and that of one
// earlier moment.
func (w *crossing) waysToRestore(dice *rand.Rand) (all []way) {
	for _, r := range filtered(allReaders, func(r *reader) bool { return !r.asksCluster && r != restoreKeyspace }) {
		all = append(all, way{r, w.newQuery(""), false})
	}
	for _, k := range w.tenants {
		all = append(all, way{restoreKeyspace, w.newQuery(k.name), !k.exists()})
	}

	k := pick(dice, w.tenants...)
	earlier := way{restoreKeyspace, w.newQuery(k.name), true}
	revisions := slices.Sorted(maps.Values(w.lastKeyspaceOf(k).writes))
	if len(revisions) > 0 && dice.IntN(2) == 0 {
		earlier.query.moment.Revision = pick(dice, revisions...)
	} else if packs := filtered(slices.Sorted(maps.Keys(w.objects)), func(key string) bool {
		return w.kindOfObject(key) == "packs"
	}); len(packs) > 0 {
		earlier.query.moment.Time = timeOfObject(pick(dice, packs...))
	}
	if earlier.query.moment == (backup.Moment{}) {
		return all
	}
	return append(all, earlier)
}

// outcome has the reading of each way, and the spans that the backup lists.
type outcome struct {
	ways     []way
	readings []reading
	spans    []string
}

func (w *crossing) restoreInAllWays(ways []way) outcome {
	o := outcome{ways: ways, spans: w.spans(ways[0].query.source)}
	for _, y := range ways {
		got := y.run(w.ctx(), y.query)
		// Without the catalog that has its deletion, a purged keyspace is missing, and no
		// remainder.
		isMissing := strings.Contains(fmt.Sprint(got.err), "is in the saved catalog")
		if w.onlyPurgedIsUnsound(got) && !isMissing {
			got.err = nil
		}
		o.readings = append(o.readings, got)
	}
	return o
}

// of returns the reading of a reader that is one way only.
func (o outcome) of(r *reader) reading {
	return o.readings[slices.IndexFunc(o.ways, func(y way) bool { return y.reader == r })]
}

// onlyReplayShows reports whether the backup mixes two histories. A dry run replays nothing. So it
// cannot see that an object fits the one before it by their indexes, but continues another command.
func (o outcome) onlyReplayShows() bool { return errors.Is(o.of(verifyLatest).err, backup.ErrMixed) }

// liveKeyspaces returns the keyspaces as the cluster has them.
func (w *crossing) liveKeyspaces() map[string]readKeyspace {
	all := map[string]readKeyspace{}
	for _, name := range tenantNames {
		if group, exists := w.view().Keyspace(name); exists {
			s := w.stored(group)
			all[name] = readKeyspace{group: group, state: &s}
		}
	}
	return all
}

// checkWhole fails unless every way succeeds, and gives the live keyspaces.
func (w *crossing) checkWhole(o outcome, live map[string]readKeyspace) (err error) {
	for i, y := range o.ways {
		if got := o.readings[i]; !y.past && got.err != nil {
			err = errors.Join(err, fmt.Errorf("%v refuses: %w", y, got.err))
		}
	}
	return errors.Join(err, checkNoneIsWrong(o, live))
}

// checkNoneIsWrong fails if a way succeeds, and gives something else than the live keyspaces.
func checkNoneIsWrong(o outcome, live map[string]readKeyspace) (err error) {
	for i, y := range o.ways {
		if y.past || o.readings[i].err != nil || y.reader == planRestoreAll && o.onlyReplayShows() {
			continue
		}
		for _, name := range tenantNames {
			got, has := o.readings[i].keyspaces[name]
			want, exists := live[name]
			isRight := got.group == want.group && (got.state == nil || maps.Equal(got.state.keys, want.state.keys))
			if (has || exists && y.ofAll) && !isRight {
				err = errors.Join(err, fmt.Errorf("%v gives %s as %v, want %v", y, name, got, want))
			}
		}
	}
	return err
}

// damageVerdict compares what all ways give from a damaged bucket with what they gave before.
type damageVerdict struct {
	w              *crossing
	whole, damaged outcome
	// unrecorded is the time of the lost object if the bucket has no record of it, and otherwise
	// zero. Nobody can then know that the backup once reached further.
	unrecorded time.Time
	lost       string
}

// check demands that each way is exact or refuses, and that a verification passes exactly if the
// restores for which it stands are exact.
func (v damageVerdict) check() (err error) {
	var refusals, differences error
	for i, y := range v.whole.ways {
		want, got := v.whole.readings[i], v.damaged.readings[i]
		switch {
		case want.err != nil, y.reader == verifyAll, y.reader == verifyLatest:
		case got.err != nil && !y.past:
			refusals = errors.Join(refusals, fmt.Errorf("%v refuses: %w", y, got.err))
		case got.err == nil && y.past && v.isPurgedAndBack(got.keyspaces[y.query.keyspace]):
		case got.err == nil && !got.warns:
			if different := v.compare(want, got); different != nil {
				differences = errors.Join(differences, fmt.Errorf("%v succeeds, but %w", y, different))
			}
		}
	}

	err = errors.Join(differences, checkVerifications(v.damaged, refusals, v.lostOneOfTwoCopies()))
	all, latest := v.damaged.of(verifyAll).err, v.damaged.of(verifyLatest).err
	hasAllMoments := slices.Equal(v.whole.spans, v.damaged.spans) && !v.lostEndOfDeletedGroup() &&
		!v.lostCatalogBesideDeletion()
	if all != nil && latest == nil && hasAllMoments {
		err = errors.Join(err, fmt.Errorf("every moment is still there, and %s fails: %w", verifyAll.name, all))
	}
	return err
}

// isPurgedAndBack reports whether k is a true state of a purged keyspace whose objects may have
// returned. A purge leaves no record, so the keyspace then has its place among those of its name.
func (v damageVerdict) isPurgedAndBack(k readKeyspace) bool {
	had := v.w.contents[k.group]
	if v.lost != "" || !slices.Contains(v.w.purged, k.group) || had == nil || k.state == nil {
		return false
	}
	return had.compare(k.state.keys, k.state.lastWrite()) == nil
}

// lostEndOfDeletedGroup reports whether the lost object is the last snapshot of a deleted group
// that is not a keyspace. The moments before the deletion need it, and no span stands for them.
func (v damageVerdict) lostEndOfDeletedGroup() bool {
	if v.w.kindOfObject(v.lost) != "groups/snapshot" {
		return false
	}
	folder := path.Dir(v.lost)
	for g := range v.w.lastView.Live() {
		if path.Base(folder) == g.ID.String() {
			return false
		}
	}
	return !slices.ContainsFunc(v.w.objectKeys(), func(key string) bool {
		isSibling := path.Dir(key) == folder && v.w.kindOfObject(key) == "groups/snapshot"
		return isSibling && timeOfObject(key).After(timeOfObject(v.lost))
	})
}

// lostCatalogBesideDeletion reports whether the lost object is a catalog beside a deletion. No span
// stands for the trust of a deleted keyspace, which only the catalogs on both sides prove.
func (v damageVerdict) lostCatalogBesideDeletion() bool {
	if v.w.kindOfObject(v.lost) != "catalog" {
		return false
	}
	deletions := func(key string) string { return strings.Split(path.Base(key), "-")[3] }
	catalogs := filtered(v.w.objectKeys(), func(key string) bool { return v.w.kindOfObject(key) == "catalog" })
	catalogs = append(catalogs, v.lost)
	slices.SortFunc(catalogs, func(a, b string) int { return timeOfObject(a).Compare(timeOfObject(b)) })
	i := slices.Index(catalogs, v.lost)
	return deletions(catalogs[max(i-1, 0)]) != deletions(catalogs[min(i+1, len(catalogs)-1)])
}

// lostOneOfTwoCopies reports whether the lost object is a catalog that the bucket stored twice. The
// keys of the two copies differ only in their last but one field.
func (v damageVerdict) lostOneOfTwoCopies() bool {
	content := func(key string) []string {
		fields := strings.Split(path.Base(key), "-")
		return slices.Delete(fields, len(fields)-2, len(fields)-1)
	}
	return v.w.kindOfObject(v.lost) == "catalog" && slices.ContainsFunc(v.w.objectKeys(), func(key string) bool {
		return v.w.kindOfObject(key) == "catalog" && slices.Equal(content(key), content(v.lost))
	})
}

// checkVerifications fails if a verification or a dry run disagrees with the restores of the latest
// state. refusals joins the errors of those. If a catalog has lost one of its two copies, the
// verification may report that although every restore succeeds with the other.
func checkVerifications(o outcome, refusals error, lostCopy bool) (err error) {
	for _, r := range []*reader{verifyAll, verifyLatest} {
		if o.of(r).err == nil && refusals != nil {
			return fmt.Errorf("%s passes, but %w", r.name, refusals)
		}
	}
	if failure := o.of(verifyLatest).err; failure != nil && refusals == nil && !lostCopy {
		err = fmt.Errorf("no restore refuses, but %s fails: %w", verifyLatest.name, failure)
	}
	for plan, restore := range map[*reader]*reader{planRestoreAll: restoreAll, planCopies: restoreCopies} {
		planned, done := o.of(plan).err, o.of(restore).err
		if (planned == nil) != (done == nil) && !(planned == nil && o.onlyReplayShows()) {
			err = errors.Join(err, fmt.Errorf("%s returns %v, but the real run %v", plan.name, planned, done))
		}
	}
	return err
}

// compare returns how a reading differs from that of the whole backup.
func (v damageVerdict) compare(want, got reading) (err error) {
	names := slices.Concat(slices.Collect(maps.Keys(want.keyspaces)), slices.Collect(maps.Keys(got.keyspaces)))
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		was, is := want.keyspaces[name], got.keyspaces[name]
		if was.String() != is.String() && !(v.mayEndEarly(name) && isEarlier(is, was)) {
			err = errors.Join(err, fmt.Errorf("gives %s as %v, want %v", name, is, was))
		}
	}
	if want.catalog == nil || !v.unrecorded.IsZero() {
		return err
	}
	if is, was := fmt.Sprint(v.w.catalogValues(got.catalog)), fmt.Sprint(v.w.catalogValues(want.catalog)); is != was {
		err = errors.Join(err, fmt.Errorf("gives the catalog %s, want %s", is, was))
	}
	if !maps.Equal(got.others, want.others) {
		err = errors.Join(err, fmt.Errorf("gives the other groups as %v, want %v", got.others, want.others))
	}
	return err
}

// mayEndEarly reports whether the lost object may have been the unrecorded end of a keyspace. It
// was not if the keyspace has changed later, because those changes then prove the loss.
func (v damageVerdict) mayEndEarly(name string) bool {
	if v.unrecorded.IsZero() {
		return false
	}
	if v.w.kindOfObject(v.lost) == "catalog" {
		return true
	}
	for i, y := range v.whole.ways {
		if y.reader == restoreKeyspace && y.query.keyspace == name && y.query.moment == (backup.Moment{}) {
			return !v.whole.readings[i].keyspaces[name].changed.After(v.unrecorded)
		}
	}
	return true
}

// isEarlier reports whether a may be what a name had before b.
func isEarlier(a, b readKeyspace) bool {
	if a.group != b.group || a.state == nil {
		return true
	}
	return (&content{writes: b.state.keys}).compare(a.state.keys, a.state.lastWrite()) == nil
}
