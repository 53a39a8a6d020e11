//go:build manual

package moving

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/util/latency"

	"github.com/prometheus/procfs"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

var profiles = flag.String("profiles", "", "an absolute directory for CPU profiles of the target's nodes in the TestFigures tests")

const figuresRate = 1000 // puts a second at each source

// TestFiguresUnderLoad gives two etcds the same writes at the same time. A keyspace follows one,
// and the other has a plain watcher. So both meet exactly the same load on the machine. They swap
// roles in each round.
func TestFiguresUnderLoad(t *testing.T) {
	s := setup{source: etcd37, nodes: 3, defaultTimings: true}
	w := newMigration(t, s)
	twin := w.addSite(s, rig.Default, rig.Options{Server: rig.Etcd})
	var lag, followed, watched []time.Duration
	for round := range size(2, 4) {
		w.target.keyspace = fmt.Sprint(name, round)
		w.follow()
		leader := w.target.leader()
		follower := slices.DeleteFunc(w.target.running(), func(m *rig.Member) bool { return m == leader })[0]
		span := size(5*time.Second, 20*time.Second)
		a, b := newTimedLoad(w.source, span), newTimedLoad(twin, span)
		copied, plain := w.target.client(follower), twin.client()
		group, ctx := errgroup.WithContext(w.boundedContext())
		group.Go(func() error { return a.watch(ctx, copied) })
		group.Go(func() error { return b.watch(ctx, plain) })
		group.Go(func() error { return putInStep(ctx, a, b) })
		cores := w.coresDuring(span, w.target, w.source, twin)
		must(t, group.Wait())
		t.Logf("round %d: p99 of the lag %v, of a put %v followed and %v watched; cores: the target %.2f, etcd %.2f followed and %.2f watched",
			round, latency.Quantile(a.lags(), 0.99), latency.Quantile(a.took, 0.99),
			latency.Quantile(b.took, 0.99), cores[0], cores[1], cores[2])
		lag = append(lag, a.lags()...)
		followed = append(followed, a.took...)
		watched = append(watched, b.took...)
		w.target.admin("keyspace", "delete", w.target.keyspace, "--yes")
		w.target.admin("keyspace", "reuse", w.target.keyspace, "--keep-certificates")
		w.source, twin = twin, w.source
	}

	t.Logf("lag of %d puts: p50 %v, max %v", len(lag), latency.Quantile(lag, 0.5), latency.Quantile(lag, 1))
	t.Logf("p99 of a put: %v followed, %v watched", latency.Quantile(followed, 0.99), latency.Quantile(watched, 0.99))
	reportFigure(t, "p99 of the lag in seconds", latency.Quantile(lag, 0.99).Seconds(), 1)
	reportFigure(t, "p99 of a put, followed over watched",
		float64(latency.Quantile(followed, 0.99))/float64(latency.Quantile(watched, 0.99)), 1.2)
}

// TestFiguresAtRest has each of 200 keyspaces follow a keyspace of another cluster over mTLS.
func TestFiguresAtRest(t *testing.T) {
	const standbys = 200
	w := newMigration(t, setup{source: otherFlotilla, sourceNodes: 3, nodes: 3, secure: true, defaultTimings: true})
	var group errgroup.Group
	group.SetLimit(8)
	for i := range standbys {
		group.Go(func() error { return w.addStandby(fmt.Sprint("tenant-", i)) })
	}

	must(t, group.Wait())
	// the groups of the first copies are deleted, and the others go to sleep
	time.Sleep(15 * time.Second)
	cores := w.coresDuring(size(12*time.Second, 30*time.Second), w.target, w.source)
	working := 0
	for line := range strings.Lines(w.target.admin("keyspace", "list").stdout) {
		var listed struct{ Link linkStatus }
		outcome{stdout: line}.decode(t, &listed)
		if l := listed.Link; l.State == "following" && l.Measured && len(l.Problems) == 0 {
			working++
		}
	}
	if working != standbys {
		t.Errorf("%d of %d standbys follow without a problem", working, standbys)
	}
	t.Logf("cores of the source's three nodes: %.3f", cores[1])
	reportFigure(t, "cores of three nodes with 200 idle standbys", cores[0], 0.1)
}

// addStandby creates a keyspace at the source and follows it. Any goroutine may call it.
func (w *migration) addStandby(keyspace string) error {
	ctx, dir := w.t.Context(), w.credentials+"-"+keyspace
	_, err := w.source.Admin(ctx, "keyspace", "create", keyspace)
	err = errors.Join(err, os.CopyFS(dir, os.DirFS(w.credentials)), os.Chmod(filepath.Join(dir, "client.key"), 0o600),
		os.WriteFile(filepath.Join(dir, "server-name"), []byte(rig.ServerName(keyspace)), 0o600))
	if err == nil {
		_, err = w.target.Admin(
			ctx,
			"keyspace",
			"follow",
			keyspace,
			"--from",
			w.source.urls(),
			"--credentials",
			dir,
			"--yes",
		)
	}
	return err
}

func reportFigure(t *testing.T, what string, got, limit float64) {
	t.Helper()
	t.Logf("%s: %.3f (limit %v)", what, got, limit)
	if got > limit {
		t.Fail()
	}
}

// coresDuring waits for span, and returns how many cores the nodes of each site have used together.
func (w *migration) coresDuring(span time.Duration, sites ...*site) (cores []float64) {
	var profiling errgroup.Group
	if *profiles != "" {
		for _, m := range w.target.Members {
			profiling.Go(func() error {
				profile, err := m.Get(w.t.Context(), fmt.Sprint("/debug/pprof/profile?seconds=", span.Seconds()))
				return errors.Join(err, os.WriteFile(
					filepath.Join(*profiles, fmt.Sprintf("%s-%d.pprof", w.t.Name(), m.ID)),
					profile,
					0o600,
				))
			})
		}
	}

	for _, s := range sites {
		cores = append(cores, s.cpuSeconds())
	}
	time.Sleep(span)
	for i, s := range sites {
		cores[i] = (s.cpuSeconds() - cores[i]) / span.Seconds()
	}
	must(w.t, profiling.Wait())
	return cores
}

func (s *site) cpuSeconds() (sum float64) {
	for _, m := range s.Members {
		proc, err := procfs.NewProc(m.Pid())
		must(s.t, err)
		stat, err := proc.Stat()
		must(s.t, err)
		sum += stat.CPUTime()
	}
	return sum
}

// A timedLoad is the only writer of a source. Its slices have one element for each revision from
// first on.
type timedLoad struct {
	client             *clientv3.Client
	first              int64
	took               []time.Duration // from when the put was due
	acknowledged, seen []time.Time
}

func newTimedLoad(s *site, span time.Duration) *timedLoad {
	n := int(span.Seconds()) * figuresRate
	return &timedLoad{
		s.client(), s.revision() + 1, make([]time.Duration, n), make([]time.Time, n), make([]time.Time, n),
	}
}

// putInStep sends each put to both sources when it is due, without waiting for earlier ones. So a
// stall counts in full.
func putInStep(ctx context.Context, a, b *timedLoad) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var puts sync.WaitGroup
	began, value := time.Now(), strings.Repeat("v", 256)
	for i := range a.took {
		due := began.Add(time.Duration(i) * time.Second / figuresRate)
		time.Sleep(time.Until(due))
		if rand.IntN(2) == 0 { // neither is always served first
			a, b = b, a
		}
		for _, l := range []*timedLoad{a, b} {
			puts.Go(func() {
				r, err := l.client.Put(ctx, numberedKey(i%10_000), value)
				if err != nil {
					fail(err)
					return
				}
				l.took[r.Header.Revision-l.first], l.acknowledged[r.Header.Revision-l.first] = time.Since(due), time.Now()
			})
		}
	}
	puts.Wait()
	return context.Cause(ctx)
}

// watch notes when each revision reaches a client.
func (l *timedLoad) watch(ctx context.Context, c *clientv3.Client) error {
	next := 0
	for r := range c.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(l.first)) {
		for range r.Events {
			l.seen[next] = time.Now()
			next++
		}
		if r.Err() != nil || next == len(l.seen) {
			return r.Err()
		}
	}
	return fmt.Errorf("the watch has ended after %d of %d revisions", next, len(l.seen))
}

func (l *timedLoad) lags() (lags []time.Duration) {
	for i, seen := range l.seen {
		lags = append(lags, max(seen.Sub(l.acknowledged[i]), 0))
	}
	return lags
}
