//go:build integration

package crossings

import (
	"bytes"
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/disaster"
	"flotilla/server/backup"
)

var crossingDamages = flag.Int("crossing-damages", 6, "how many damages a seed of TestCrossings tries, one at a time")

// objectKeys returns the keys of the objects in the bucket, sorted.
func (w *crossing) objectKeys() (keys []string) {
	// The nodes may delete objects meanwhile, and a bucket that is away has none.
	_ = fs.WalkDir(os.DirFS(w.bucket), ".", func(key string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() && !strings.HasPrefix(key, ".") {
			keys = append(keys, key)
		}
		return nil
	})
	return keys
}

func (w *crossing) pathOf(key string) string { return filepath.Join(w.bucket, filepath.FromSlash(key)) }

// rememberObjects keeps a copy of each new object, so that it can return once it is gone.
func (w *crossing) rememberObjects() {
	if w.objects == nil {
		w.objects = map[string][]byte{}
	}
	for _, key := range w.objectKeys() {
		if _, known := w.objects[key]; known {
			continue
		}
		if content, err := os.ReadFile(w.pathOf(key)); err == nil {
			w.objects[key] = content
		}
	}
}

// kindOfObject returns the folder of an object below that of its timeline, and for the object of a
// group also the first word of its name. It returns "" for an object of another timeline.
func (w *crossing) kindOfObject(key string) string {
	parts := strings.Split(key, "/")
	word, _, _ := strings.Cut(path.Base(key), "-")
	switch {
	case !strings.Contains(key, w.timeline):
		return ""
	case parts[0] != w.timeline:
		return parts[0]
	case parts[1] == "groups" && parts[2] == "0":
		return "catalog"
	case len(parts) > 3:
		return parts[1] + "/" + word
	}
	return parts[1]
}

// timeOfObject returns the time in the name of an object, which is its last field in the folder of
// a group, and otherwise its first.
func timeOfObject(key string) time.Time {
	fields := strings.Split(path.Base(key), "-")
	field := fields[0]
	if len(fields) > 3 {
		field = fields[len(fields)-1]
	}
	ms, _ := strconv.ParseInt(field, 10, 64) // a name without a time counts as the oldest
	return time.UnixMilli(ms)
}

// damage is the loss of one object, or the return of some that were deleted or overwritten.
type damage struct {
	lost     string
	returned []string
}

func (d damage) String() string {
	if d.lost != "" {
		return "the bucket loses " + d.lost
	} else if len(d.returned) == 1 {
		return "the bucket gets back " + d.returned[0]
	}
	return fmt.Sprintf("the bucket gets back all %d old objects", len(d.returned))
}

// drawDamages draws the kind of each object first, so that the rare kinds are met too. Within a
// kind it prefers the newest object, because the latest state needs few of the others.
func (w *crossing) drawDamages(dice *rand.Rand) (all []damage) {
	ofThisTimeline := func(key string) bool { return w.kindOfObject(key) != "" }
	present := filtered(w.objectKeys(), ofThisTimeline)
	old := filtered(slices.Sorted(maps.Keys(w.objects)), func(key string) bool {
		content, err := os.ReadFile(w.pathOf(key))
		return ofThisTimeline(key) && (err != nil || !bytes.Equal(content, w.objects[key]))
	})
	drawKey := func(keys []string) string {
		byKind := map[string][]string{}
		for _, key := range keys {
			byKind[w.kindOfObject(key)] = append(byKind[w.kindOfObject(key)], key)
		}
		var kinds []string
		for _, kind := range slices.Sorted(maps.Keys(byKind)) {
			kinds = append(kinds, slices.Repeat([]string{kind}, cmp.Or(damageWeights[kind], 1))...)
		}
		keys = byKind[pick(dice, kinds...)]
		newest := slices.MaxFunc(keys, func(a, b string) int { return timeOfObject(a).Compare(timeOfObject(b)) })
		return pick(dice, newest, pick(dice, keys...))
	}

	for range *crossingDamages {
		d := damage{returned: old}
		if n := dice.IntN(10); n > 1 || len(old) == 0 {
			d = damage{lost: drawKey(present)}
		} else if n == 1 {
			d.returned = []string{drawKey(old)}
		}
		if !slices.ContainsFunc(all, func(other damage) bool { return other.String() == d.String() }) {
			all = append(all, d)
		}
	}
	// Moving a part of the inventory breaks its seal for good, so those come last.
	rank := func(d damage) int { return weightIf(w.kindOfObject(d.lost) == "inventory", 1) }
	slices.SortStableFunc(all, func(a, b damage) int { return cmp.Compare(rank(a), rank(b)) })
	return all
}

// damageWeights favours the kinds of objects that hold data, or say where it is.
var damageWeights = map[string]int{
	"packs": 3, "keyspaces/base": 3, "keyspaces/changes": 5, "catalog": 3, "groups/snapshot": 2, "inventory": 4,
}

// inflict damages the bucket, and returns a function that repairs it.
func (w *crossing) inflict(d damage) (repair func()) {
	w.beginEnding("%v", d)
	if d.lost != "" {
		w.tried["lost "+w.kindOfObject(d.lost)]++
		aside := w.bucket + ".lost"
		w.must(os.Rename(w.pathOf(d.lost), aside))
		return func() { w.must(os.Rename(aside, w.pathOf(d.lost))) }
	}
	w.tried["old objects"]++
	newer := map[string][]byte{}
	for _, key := range d.returned {
		if content, err := os.ReadFile(w.pathOf(key)); err == nil {
			newer[key] = content
		}
		w.must(os.MkdirAll(filepath.Dir(w.pathOf(key)), 0o700))
		w.must(os.WriteFile(w.pathOf(key), w.objects[key], 0o600))
	}
	return func() {
		for _, key := range d.returned {
			if content, found := newer[key]; found {
				w.must(os.WriteFile(w.pathOf(key), content, 0o600))
			} else {
				w.must(os.Remove(w.pathOf(key)))
			}
		}
	}
}

// isUnrecorded reports whether nothing in the bucket says that an object was ever uploaded. Without
// it, the bucket is then as it would be if the cluster had been lost before that upload.
//
// That holds for a pack since the last audit, and for an object whose intent still announces it.
func (w *crossing) isUnrecorded(key string) bool {
	keys := w.objectKeys()
	if w.kindOfObject(key) != "packs" {
		below := strings.SplitN(key, "/", 3)
		return len(below) == 3 && slices.Contains(keys, w.timeline+"/intents/"+strings.ReplaceAll(below[2], "/", "."))
	}
	// An audit replaces all objects of both kinds, so the oldest of them is not later than it.
	audited := time.Now()
	for _, kind := range []string{"inventory", "whole"} {
		found := filtered(keys, func(key string) bool { return w.kindOfObject(key) == kind })
		if len(found) == 0 {
			return true
		}
		if t := timeOfObject(found[0]); t.Before(audited) {
			audited = t
		}
	}
	return timeOfObject(key).After(audited.Add(-shipRound))
}

// endWithDamage stops all nodes, and then tries one damage at a time. The last one stays for a
// recovery, if a node has been set aside to survive.
func (w *crossing) endWithDamage(dice *rand.Rand) {
	w.withReaders = false
	survivor := w.leaveOneBehind(dice)
	switch last := pick(dice, "", auditNow, shortenKeep, shortenKeep, shortenKeep, minutesPass); last {
	case shortenKeep:
		w.takeIfApplies(last)
		time.Sleep(earlySorting)
	case auditNow, minutesPass:
		w.takeIfApplies(last)
	}
	if !w.isSaved() {
		return
	}
	w.eventually(shipRound, w.checkSnapshots)
	w.beginEnding("all nodes stop")
	live, ways := w.liveKeyspaces(), w.waysToRestore(dice)
	w.lastView = w.view()
	w.dropNativeClient()
	for _, id := range w.in(up) {
		w.kill(id)
	}

	whole := w.restoreInAllWays(ways)
	if err := w.checkWhole(whole, live); err != nil {
		w.reportFault("%v", err)
		return
	}
	damages := w.drawDamages(dice)
	for i, d := range damages {
		var unrecorded time.Time
		if d.lost != "" && w.isUnrecorded(d.lost) {
			unrecorded = timeOfObject(d.lost)
		}
		repair := w.inflict(d)
		verdict := damageVerdict{w, whole, w.restoreInAllWays(ways), unrecorded, d.lost}
		if err := verdict.check(); err != nil {
			w.reportFault("%v", err)
		}
		if survivor != 0 && i == len(damages)-1 {
			w.recoverFromDamage(survivor, verdict)
			return
		}
		repair()
	}
}

// checkSnapshots fails until the backup has a snapshot of each group that is not a keyspace. A node
// uploads only a few in each round, and the checks of a step wait only for keyspaces and catalog.
func (w *crossing) checkSnapshots() error {
	for g := range w.view().Live() {
		if g.Name != "" {
			continue
		}
		if saved, _ := os.ReadDir(w.pathOf(fmt.Sprintf("%s/groups/%d", w.timeline, g.ID))); len(saved) == 0 {
			return fmt.Errorf("the backup gets no snapshot of group %d", g.ID)
		}
	}
	return nil
}

// leaveOneBehind kills a node in some seeds, and lets the others write on. It returns the node.
func (w *crossing) leaveOneBehind(dice *rand.Rand) flotilla.NodeID {
	if w.other != nil || len(w.in(up)) < 3 || len(w.in(down, listed)) > 0 || dice.IntN(3) != 0 {
		return 0
	}
	id := pick(dice, w.in(up)...)
	for g := range w.view().Live() {
		if _, r := w.furthest(g.ID); len(r.Members.Voters) < 3 && slices.Contains(r.Members.Voters, id) {
			return 0
		}
	}
	w.beginEnding("node %d crashes", id)
	w.kill(id)
	w.awaitElections()
	w.check()
	return id
}

// recoverFromDamage starts a node that has missed the last writes, and recovers the cluster there.
// Each keyspace must come back as the whole backup has it, or be reported as not recovered. That
// may happen only if the verification has failed.
func (w *crossing) recoverFromDamage(survivor flotilla.NodeID, v damageVerdict) {
	w.beginEnding("cluster recover at node %d", survivor)
	w.tried["recovery after damage"]++
	gone := filtered(w.in(down), func(id flotilla.NodeID) bool { return id != survivor })
	w.restart(survivor)
	w.awaitElections()
	result, err := w.recoverAt(w.operatorAt(survivor), gone)
	incomplete, isIncomplete := errors.AsType[*disaster.IncompleteError](err)
	// A keyspace that a restore has replaced is no part of the latest state.
	isLatest := func(g ops.GroupRecovery) bool { return !looksReplaced(g.Keyspace, g.Group) }
	verify := verifyLatest
	if isIncomplete && !slices.ContainsFunc(incomplete.Groups, isLatest) {
		verify = verifyAll
	}
	// The survivor may remember an upload of which the bucket has no record.
	if err != nil && v.damaged.of(verify).err == nil && v.unrecorded.IsZero() {
		w.reportFault("%s passes, and the recovery fails: %v", verify.name, err)
	}
	if err != nil && !isIncomplete {
		return
	}

	w.awaitCatalog()
	for _, k := range filtered(w.tenants, (*tenant).exists) {
		isBack := true
		for _, g := range result.Groups {
			isBack = isBack && (g.Keyspace != k.name || g.Done)
		}
		if !isBack {
			continue
		}
		group, _ := w.view().Keyspace(k.name)
		w.awaitQuorum(k.name, group)
		got := w.stored(group)
		upTo := int64(math.MaxInt64)
		if v.mayEndEarly(k.name) {
			upTo = got.lastWrite()
		}
		if err := k.compare(got.keys, upTo); err != nil {
			w.reportFault("the recovery says that %s is back, and %v", k.name, err)
		}
	}
}

// spans returns the periods that `backup list` shows, without what a damage may change although
// each moment can still be restored.
func (w *crossing) spans(source backup.Source) (all []string) {
	r, err := backup.Open(w.ctx(), source)
	if err != nil {
		return nil
	}
	defer r.Close()
	spans, _ := r.List(w.ctx(), "") // a list that fails shows nothing, and so differs
	for _, s := range spans {
		all = append(all, fmt.Sprint(s.Name, s.Group, s.FromRevision, s.ToRevision, s.Gap, s.Lost))
	}
	return all
}
