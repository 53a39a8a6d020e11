//go:build long

package moving

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

// TestCatchingUpCostsOneSnapshot measures the CPU time that etcd spends on a keyspace which was
// away, beside that of one snapshot. Neither figure includes what etcd uses when idle.
func TestCatchingUpCostsOneSnapshot(t *testing.T) {
	for _, k := range []kind{etcd34, etcd37} {
		t.Run(k.name, func(t *testing.T) {
			w := newMigration(t, setup{source: k, defaultTimings: true, sourceFlags: []string{"--unsafe-no-fsync"}})
			client, node := w.source.client(), w.target.Members[0]
			// many keys, whose list would cost more than the snapshot
			w.fill(client, 1000, 100, 512)
			w.follow()
			for _, outage := range []struct {
				revisions         int
				paused, compacted bool
			}{
				{revisions: 900},
				{revisions: 5000},
				{revisions: size(60_000, 200_000)},
				{revisions: 60_000, paused: true},
				{revisions: 2000, compacted: true},
			} {
				if outage.paused {
					w.target.pause(node)
				} else {
					w.target.kill(node)
				}

				w.fill(client, outage.revisions, 1, 512)
				if outage.compacted {
					_, err := client.Compact(w.boundedContext(), w.source.revision()-10, clientv3.WithCompactPhysical())
					must(t, err)
				}

				want := w.source.revision()
				idle := w.source.idleLoad()
				var snapshots []time.Duration
				for range 3 {
					snapshots = append(snapshots, w.source.cpuTimeOf(idle, func() { w.discardSnapshot(client) }))
				}

				slices.Sort(snapshots)
				spent := w.source.cpuTimeOf(idle, func() {
					if outage.paused {
						w.target.resume(node)
					} else {
						w.target.start(node)
					}
					w.awaitCopy(want)
				})
				ratio := float64(spent) / float64(snapshots[1])
				t.Logf("%+v: catching up %v, a snapshot %v, ratio %.2f", outage, spent, snapshots[1], ratio)
				if ratio > 2 {
					t.Error("that is more than two snapshots")
				}
			}
			w.target.admin("keyspace", "compare", name, "--hash")
		})
	}
}

// fill makes revisions that each put some keys. Those of one call are all different.
func (w *migration) fill(c *clientv3.Client, revisions, keys, valueBytes int) {
	w.t.Helper()
	ctx, value := w.t.Context(), strings.Repeat("v", valueBytes)
	var writers errgroup.Group
	writers.SetLimit(64)
	for revision := range revisions {
		writers.Go(func() error {
			var puts []clientv3.Op
			for i := range keys {
				puts = append(puts, clientv3.OpPut(numberedKey(revision*keys+i), value))
			}
			_, err := c.Txn(ctx).Then(puts...).Commit()
			return err
		})
	}
	must(w.t, writers.Wait())
}

func (w *migration) discardSnapshot(c *clientv3.Client) {
	snapshot, err := c.Snapshot(w.boundedContext())
	must(w.t, err)
	defer snapshot.Close()
	_, err = io.Copy(io.Discard, snapshot)
	must(w.t, err)
}

// awaitCopy is awaitRevision without a call to the source.
func (w *migration) awaitCopy(revision int64) {
	client := w.target.client()
	defer client.Close()
	w.within(5*rig.Timeout, "the copy", func(ctx context.Context) error {
		r, err := client.Get(ctx, "any", clientv3.WithSerializable())
		if err == nil && r.Header.Revision < revision {
			err = fmt.Errorf("it has revision %d of %d", r.Header.Revision, revision)
		}
		return err
	})
}

// idleLoad returns the share of a core that a site of one node uses without clients.
func (s *site) idleLoad() float64 {
	const span = 2 * time.Second
	time.Sleep(span) // the last writes are committed, and their garbage is collected
	return float64(s.cpuTimeOf(0, func() { time.Sleep(span) })) / float64(span)
}

// cpuTimeOf returns the CPU time that a site of one node uses during work, beyond its idle load.
func (s *site) cpuTimeOf(idle float64, work func()) time.Duration {
	began, before := time.Now(), s.cpuTime()
	work()
	return s.cpuTime() - before - time.Duration(idle*float64(time.Since(began)))
}

// cpuTime adds up the scheduler's count for each thread, because that of the process has steps of
// 10 ms. Go's threads do not end.
func (s *site) cpuTime() (sum time.Duration) {
	files, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", s.Members[0].Pid()))
	must(s.t, err)
	if len(files) == 0 {
		s.t.Fatal("the kernel shows no CPU time of etcd")
	}
	for _, file := range files {
		content, err := os.ReadFile(file)
		must(s.t, err)
		var nanoseconds int64
		_, err = fmt.Sscan(string(content), &nanoseconds)
		must(s.t, err)
		sum += time.Duration(nanoseconds)
	}
	return sum
}
