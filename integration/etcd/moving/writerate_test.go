//go:build long

package moving

import (
	"context"
	"errors"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/etcd/rig/network"
	"flotilla/integration/internal/testbed"
)

// Clients flood a keyspace at five nodes with 80 ms between them, of which two have no replica.
// A standby copies it meanwhile, and has the least rate for keyspaces of its own.
func TestWriteRateBesideAStandby(t *testing.T) {
	const rate, valueBytes = 256 << 10, 4 << 10
	w := newMigration(t, setup{source: otherFlotilla, sourceNodes: 5, partitions: true, defaultTimings: true})
	a, b := w.source, w.target
	b.admin("keyspace", "delete", rig.Default, "--yes")
	b.admin("keyspace", "reuse", rig.Default, "--keep-certificates")
	b.admin("cluster", "set", "write-rate", "16KiB/s", "--yes")
	b.keyspace = rig.Default
	a.admin("cluster", "set", "write-rate", "256KiB/s", "--yes")
	(&pair{migration: w, a: a, b: b, dir: t.TempDir()}).declare(b, a)
	w.awaitRevision()
	w.separate(a, 80*time.Millisecond)

	var written, failed atomic.Int64
	var writers sync.WaitGroup
	flood, stop := context.WithCancel(t.Context())
	defer writers.Wait()
	defer stop()
	for _, m := range a.Members {
		client := a.client(m)
		for range 12 {
			writers.Go(func() {
				for flood.Err() == nil {
					if _, err := client.Put(flood, "k", strings.Repeat("x", valueBytes)); err == nil {
						written.Add(valueBytes)
					} else {
						failed.Add(1)
					}
				}
			})
		}
	}
	wantRateFor := func(what string, d time.Duration, first func()) {
		before, began := written.Load(), time.Now()
		first()
		testbed.Sleep(t.Context(), d)
		share := float64(written.Load()-before) / time.Since(began).Seconds() / rate
		t.Logf("%s: %.3f of the rate; %d puts have failed so far", what, share, failed.Load())
		if math.Abs(share-1) > 0.05 {
			t.Error("that is off by more than 5 %")
		}
	}

	w.within(rig.Timeout, "the end of the burst", func(context.Context) error {
		if !strings.Contains(a.admin("keyspace", "show", rig.Default, "-o", "table").stdout, "writes wait") {
			return errors.New("no write waits")
		}
		return nil
	})
	testbed.Sleep(t.Context(), 10*time.Second) // until all nodes have spent their part of it
	wantRateFor("steadily", 30*time.Second, func() {})
	if failed.Load() > 0 {
		t.Error("puts have failed without a fault")
	}
	wantRateFor("with the leader killed", time.Minute, func() { a.kill(a.leader()) })

	stop()
	writers.Wait()
	began := time.Now()
	w.awaitRevision()
	t.Logf("the standby had all writes after %v", time.Since(began).Round(time.Millisecond))
}

// separate puts a round trip between any two nodes of a site.
func (w *migration) separate(s *site, roundTrip time.Duration) {
	var links []network.Link
	for i, m := range s.Members {
		for _, other := range s.Members[:i] {
			links = append(links, network.Between([]int{w.places[m]}, []int{w.places[other]})...)
		}
	}
	heal, err := fabric.Inject(network.Fault{Delay: roundTrip / 2}, links)
	must(w.t, err)
	w.t.Cleanup(func() { must(w.t, heal()) })
}
