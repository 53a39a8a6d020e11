//go:build integration

package crossings

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/internal/host/probe"
	"flotilla/server/backup"
	"flotilla/server/etcd/etcdtest"
	"flotilla/snapshotstream/archive"
)

var crossingReaders = flag.Int("crossing-readers", 6, "how many readers run beside a step that has any")

// longestStall is how long a reader of the cluster is held at most. A node ends a stream that
// stalls for ten seconds.
const longestStall = 5 * time.Second

// besideStep has the readers that run beside one step, and the model as it was before that step.
// Each reader is held at a drawn request until the step is done, or until the checks after it are.
// It must give what it would have given before the step, or after it.
type besideStep struct {
	w       *crossing
	readers []*heldReader
	before  map[string]tenant
	// writes is the number of the last key that was made up, and nodes are those that ran.
	writes int
	nodes  []*etcdtest.Node
}

// heldReader is one run of a reader. Its goroutine sets got and again before it closes done.
type heldReader struct {
	*reader
	query query
	// holdAt is the request from which on it is held. late says that this lasts through the checks.
	holdAt int
	late   bool

	made           atomic.Int64
	held, released chan struct{}
	release        func()
	done           chan struct{}
	// again is set if got is a refusal. It is the reading of a second run, which nothing has held.
	got, again reading
}

// beginReaders starts the readers for a step, and returns when each is held or has ended. The steps
// that make or remove groups or objects always get readers, and any other sometimes.
func (w *crossing) beginReaders(step crossingStep) *besideStep {
	b := &besideStep{w: w, before: map[string]tenant{}, writes: w.writes}
	dice := w.dice('B')
	isStep := func(s crossingStep) bool { return s.name == step.name }
	drawn := slices.ContainsFunc(slices.Concat(keyspaceSteps, bucketSteps, reuseSteps), isStep) || dice.IntN(5) == 0
	if !w.withReaders || !drawn || !w.isWell() || !slices.ContainsFunc(w.tenants, (*tenant).exists) {
		return b
	}

	b.nodes = w.runningNodes()
	for _, k := range w.tenants {
		was, content := *k, *k.content
		content.writes = maps.Clone(k.writes)
		was.content = &content
		b.before[k.name] = was
	}
	for range *crossingReaders {
		b.readers = append(b.readers, w.beginReader(dice))
	}
	return b
}

func (w *crossing) runningNodes() (all []*etcdtest.Node) {
	for _, id := range w.in(up) {
		all = append(all, w.cluster.Node(id))
	}
	return all
}

func (w *crossing) beginReader(dice *rand.Rand) *heldReader {
	isWhole := w.isSaved() && w.checkSnapshots() == nil
	possible := filtered(allReaders, func(r *reader) bool { return r.asksCluster || isWhole })
	h := &heldReader{
		reader:   pick(dice, possible...),
		query:    w.newQuery(pick(dice, filtered(w.tenants, (*tenant).exists)...).name),
		held:     make(chan struct{}),
		released: make(chan struct{}),
		done:     make(chan struct{}),
	}
	h.holdAt, h.late = 1+dice.IntN(h.requests), dice.IntN(2) == 0
	h.release = sync.OnceFunc(func() { close(h.released) })
	h.query.progress = h.request
	if h.asksCluster {
		h.late = false
		h.query.cluster = w.cluster.Client()
		h.query.manifest = archive.Manifest{
			ClusterID: w.view().Identity.ClusterID,
			Cluster:   "test",
			Saved:     time.Now().UTC().Truncate(time.Second),
			Program:   "test",
		}
	}

	ctx, cancel := context.WithCancel(w.t.Context())
	w.t.Cleanup(func() { // a seed that fails must leave no goroutine
		cancel()
		h.release()
		<-h.done
	})
	go h.runTwiceIfRefused(ctx)
	select {
	case <-h.held:
		w.tried[h.name]++
	case <-h.done:
	}
	return h
}

func (h *heldReader) runTwiceIfRefused(ctx context.Context) {
	defer close(h.done)
	if h.asksCluster {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, 20*time.Second) // the step may end the cluster
		defer cancel()
		defer h.query.cluster.Close()
	}
	h.got = h.run(probe.WithBucketHook(ctx, func(string) { h.request() }), h.query)
	if h.got.err != nil {
		h.query.progress = func() {}
		h.again = h.run(ctx, h.query)
	}
}

// request counts a request of the reader, and holds it if its time has come.
func (h *heldReader) request() {
	n := int(h.made.Add(1))
	if n == h.holdAt {
		close(h.held)
	}
	switch {
	case n < h.holdAt:
	case h.asksCluster:
		select {
		case <-h.released:
		case <-time.After(longestStall):
			h.release()
		}
	default:
		<-h.released
	}
}

// afterStep lets the readers go on that do not wait for the checks.
func (b *besideStep) afterStep() {
	for _, h := range b.readers {
		if !h.late {
			h.release()
		}
	}
}

// judge runs after the checks of the step.
func (b *besideStep) judge() {
	for _, h := range b.readers {
		h.release()
		<-h.done
		err := b.checkContent(h)
		if h.got.err != nil {
			err = b.checkRefusal(h)
		}
		if err != nil {
			b.w.reportFault("%s, with the keyspace %s, was held from request %d on (through the checks: %t): %v",
				h.name, h.query.keyspace, h.holdAt, h.late, err)
		}
	}
	b.w.rememberObjects()
}

// checkRefusal fails unless a reader that had begun after the step would have refused too.
func (b *besideStep) checkRefusal(h *heldReader) error {
	w := b.w
	if h.asksCluster {
		// Any fault may end a stream. So may the end of the keyspace that is being exported.
		isUndisturbed := w.isWell() && slices.Equal(b.nodes, w.runningNodes()) &&
			!slices.ContainsFunc(w.in(up), w.listensElsewhere)
		hasEnded := h.reader == exportKeyspace && w.tenant(h.query.keyspace).group != b.before[h.query.keyspace].group
		if !isUndisturbed || hasEnded {
			return nil
		}
		return h.got.err
	}

	if w.bucketAway || w.onlyPurgedIsUnsound(h.got) {
		return nil
	}
	if h.again.err == nil {
		return fmt.Errorf("it refuses, and a second run does not: %w", h.got.err)
	}
	// Until the step is shipped, the backup may really lack a part of it. A verification waits for
	// that. The other readers ask for keyspaces that the step may have ended.
	isVerification := h.reader == verifyAll || h.reader == verifyLatest
	if w.isSaved() && w.timeline == h.query.source.Timeline && (isVerification || h.late && h.ofAll) {
		return fmt.Errorf("it refuses a whole backup: %w", h.got.err)
	}
	return nil
}

// onlyPurgedIsUnsound reports whether a verification has failed only for what is left of purged
// keyspaces. A node that was cut off can upload such remains, and the manual says to purge again.
func (w *crossing) onlyPurgedIsUnsound(got reading) bool {
	return len(got.unsound) > 0 && !slices.ContainsFunc(got.unsound, func(v backup.Verdict) bool {
		// A recovery brings a purged keyspace back if the survivors have missed its deletion.
		g, known := w.view().FindGroup(v.Group)
		isPurged := slices.Contains(w.purged, v.Group) && (!known || g.Deleted)
		return !isPurged || !errors.Is(v.Err, backup.ErrNoMoment)
	})
}

// checkContent fails unless each keyspace of a reading is as it was before the step or after it.
func (b *besideStep) checkContent(h *heldReader) (err error) {
	for _, now := range b.w.tenants {
		was := b.before[now.name]
		got, has := h.got.keyspaces[now.name]
		if !has {
			// The name was free for a moment if the step has freed it and given it again, or if a
			// declaration has made a deleted standby again.
			wasFree := now.group != was.group && (now.timesFreed > was.timesFreed || b.w.covers(now.name))
			if h.ofAll && was.exists() && now.exists() && !wasFree {
				err = errors.Join(err, fmt.Errorf("it lacks %s, which was group %d and is group %d",
					now.name, was.group, now.group))
			}
			continue
		}

		// A restore that was disturbed and repeated has made two groups with the same content.
		if was.group < got.group && got.group < now.group {
			got.group = now.group
		}
		// What the keyspace had before must be there, unless the step has lost or replaced it.
		floor, floorAfter := was.revision, int64(0)
		if !h.asksCluster {
			floor = was.held
		}
		if now.group == was.group {
			floorAfter = floor
		}
		asBefore, asAfter := b.isMomentOf(got, &was, floor), b.isMomentOf(got, now, floorAfter)
		if asBefore != nil && asAfter != nil {
			err = errors.Join(err, fmt.Errorf("it gives %s as %v, which is neither as before (%v) nor as after (%v)",
				now.name, got, asBefore, asAfter))
		}
	}
	return err
}

// isMomentOf fails unless got is a state that k has had, at the revision floor or later.
func (b *besideStep) isMomentOf(got readKeyspace, k *tenant, floor int64) error {
	if !k.exists() || got.group != 0 && got.group != k.group {
		return fmt.Errorf("it is not group %d", k.group)
	}
	// The model learns the keys of a standby only from time to time.
	if got.state == nil || k.follows {
		return nil
	}
	// A key that was made up since the step began may be of a keyspace that has ended since.
	keys := maps.Clone(got.state.keys)
	maps.DeleteFunc(keys, func(key string, _ int64) bool {
		_, known := k.writes[key]
		number, _ := strconv.Atoi(strings.TrimPrefix(key, writePrefix))
		return !known && number > b.writes
	})
	return k.compare(keys, max(floor, got.state.lastWrite()))
}
