package keyspaces

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/internal/testutil/peerrpctest"
	"flotilla/internal/testutil/testenv"
	"flotilla/internal/util/budget"
)

// An export from a far node reads ahead, but only with memory that its keyspace can spare.
func TestExportOverALongPath(t *testing.T) {
	file := make([]byte, 16<<20-4096)
	rand.Read(file)
	sum := sha256.Sum256(file)
	want := slices.Concat(file, sum[:])
	for name, c := range map[string]struct {
		rate   int
		memory int64
		took   time.Duration
	}{
		"wide":      {12_500_000, 1 << 30, 7 * time.Second},
		"thin":      {100_000, 1 << 30, 190 * time.Second},
		"no memory": {12_500_000, 512 << 10, 21 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				path := &peerrpctest.Path{RoundTrip: 200 * time.Millisecond, Rate: c.rate}
				caller, holder := path.Connect()
				var held atomic.Int64 // bytes that were read and are not sent yet
				serve := func(_ context.Context, _ flotilla.NodeID, q chunkRequest) ([]byte, error) {
					rest := file[q.Offset:]
					chunk := rest[:min(len(rest), chunkBytes)]
					held.Add(int64(len(chunk)))
					return chunk, nil
				}
				exportChunkService.Serve(holder, serve)

				memory := budget.New(c.memory).Account()
				s := &Snapshot{Size: int64(len(file)), host: caller, holder: 2, memory: memory}
				rest := want
				began := time.Now()
				testenv.Must(t, s.Send(t.Context(), func(chunk []byte) error {
					if ahead := held.Add(-int64(len(chunk))); ahead > memory.Used() {
						t.Errorf("%d bytes are read ahead, and %d counted", ahead, memory.Used())
					}
					rest = bytes.TrimPrefix(rest, chunk)
					return nil
				}))

				took := time.Since(began)
				t.Logf("%d bytes in %v", path.Bytes, took)
				if took > c.took || path.Bytes > len(file)+1000 {
					t.Errorf("want %d bytes in %v", len(file), c.took)
				}
				if len(rest) > 0 || memory.Used() > 0 {
					t.Errorf("%d bytes are missing, and %d still counted", len(rest), memory.Used())
				}
			})
		})
	}
}
