//go:build integration && long

package age

import (
	"bytes"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime/pprof"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/catalog"
	"flotilla/internal/testutil/testenv"
)

var (
	tenants  = flag.Int("tenants", 30_000, "how many tenants come and go")
	profiles = flag.String("heap-profiles", "", "a directory that gets a profile of the heap for each quarter, to compare with pprof -base")
)

const (
	nodes   = 3
	stayers = 100
	// The tenants come in waves, and each goes with the next wave. That takes 40 minutes, or 20
	// periods of retention, whatever their number.
	waves    = 400
	waveTime = 6 * time.Second
	keep     = 2 * time.Minute
	// A node is away between these waves.
	awayFrom, awayUntil = 20, 40

	// perPastTenant is what docs/reference/limits.md allows a past tenant in each copy of the
	// catalog: its name, and 10 bytes.
	perPastTenant = float64(len("tenant-00000") + 10)
	// anchors is how many saved catalogs the backup's coordinator keeps in memory, to make diffs.
	anchors = 3
	// buffers allows for the bounded ones that may still be filling: the frames kept for resending,
	// the lines kept for a debug bundle, and the certificates of closed connections. Those alone
	// take 350 KB a quarter.
	buffers = 1400 << 10
)

var must = testenv.Must

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	m.Run()
}

func TestPastTenantsCostOnlyTheirNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		perWave := max(*tenants/waves, 1)
		var quarters [4]quarter
		for wave := range waves {
			began := time.Now()
			switch wave {
			case awayFrom:
				w.stopNode()
			case awayUntil:
				w.startNode()
			case 2 * awayUntil:
				w.warnings.fail.Store(true)
			}

			number := wave * len(quarters) / waves
			q := &quarters[number]
			q.turnovers.add(w, perWave, func() {
				leaving := w.present
				q.creates.add(w, perWave, func() { w.create(perWave) })
				w.write(wave)
				w.delete(leaving)
				// waves of equal length make the run span a known number of retention periods
				time.Sleep(waveTime - time.Since(began))
			})
			if wave%sampleEvery == sampleEvery-1 {
				q.sample(w)
			}
			if (wave+1)%(waves/len(quarters)) == 0 {
				writeHeapProfile(t, number)
			}
		}

		compare(t, &quarters, float64(perWave*waves/len(quarters)))

		w.delete(w.present)
		w.wantNoTraces()
		w.wantRestorable()
		w.warnings.fail.Store(false)
		w.wantPastTenantsRefused()
		w.wantRevocable()
	})
}

// compare requires that the last quarter costs what the third did. gone is the number of tenants in
// a quarter.
func compare(t *testing.T, quarters *[4]quarter, gone float64) {
	names := perPastTenant * gone
	for _, row := range []struct {
		what string
		of   func(*quarter) float64
		// The figure may grow by a share of itself and by an amount.
		share, amount float64
	}{
		{"bytes on the heap", func(q *quarter) float64 { return q.heap.mean() }, 0, buffers + (nodes+anchors)*names},
		{"goroutines", func(q *quarter) float64 { return q.goroutines.mean() }, 0.05, 0},
		{"rows in the catalog", func(q *quarter) float64 { return q.rows.mean() }, 0.1, 0},
		{"files of the nodes", func(q *quarter) float64 { return q.files.mean() }, 0.02, 0},
		// The log is shrunk every five minutes, and bbolt doubles the file of the catalog when it
		// is full.
		{"bytes of the logs", func(q *quarter) float64 { return q.logs.mean() }, 0.25, 0},
		{"bytes of the catalogs", func(q *quarter) float64 { return q.catalogs.mean() }, 1, 0},
		{"other bytes of the nodes", func(q *quarter) float64 { return q.otherBytes.mean() }, 0.05, 2 * nodes * names},
		{"files and folders in the bucket", func(q *quarter) float64 { return q.objects.mean() }, 0.05, 0},
		{"bytes of a saved catalog", func(q *quarter) float64 { return q.SavedCatalog.mean() }, 0.05, names},
		{"other bytes in the bucket", func(q *quarter) float64 { return q.bucketBytes.mean() }, 0.05, 0},
		{"entries of group 0 for a create", func(q *quarter) float64 { return q.creates.entries / q.creates.tenants }, 0.1, 0},
		{"allocations for a create", func(q *quarter) float64 { return q.creates.allocations / q.creates.tenants }, 0.05, 0},
		{"bytes allocated for a create", func(q *quarter) float64 { return q.creates.bytes / q.creates.tenants }, 0.1, 0},
		{"allocations for a tenant's life", func(q *quarter) float64 { return q.turnovers.allocations / q.turnovers.tenants }, 0.05, 0},
	} {
		third, last := row.of(&quarters[2]), row.of(&quarters[3])
		t.Logf("%-32s %12.1f %12.1f %12.1f %12.1f", row.what, row.of(&quarters[0]), row.of(&quarters[1]), third, last)
		if limit := third*(1+row.share) + row.amount; third == 0 || last > limit {
			t.Errorf("%s: %.1f in the third quarter and %.1f in the last, want %.1f at most",
				row.what, third, last, limit)
		}
	}
}

func writeHeapProfile(t *testing.T, quarter int) {
	if *profiles != "" {
		var profile bytes.Buffer
		testenv.LiveHeap() // a profile is as of the last collection
		must(t, pprof.WriteHeapProfile(&profile))
		must(t, os.WriteFile(filepath.Join(*profiles, fmt.Sprintf("heap-%d", quarter+1)), profile.Bytes(), 0o600))
	}
}

// isRevoked reports whether a catalog refuses the certificates that a name has got so far.
func isRevoked(v *catalog.View, name string) bool {
	_, found := v.FindRevocation(catalog.RevokedKeyspace, name)
	return found
}
