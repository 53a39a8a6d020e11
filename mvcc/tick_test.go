package mvcc_test

import (
	"os"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"flotilla"
	"flotilla/mvcc"
)

func TestALargeNodeFlushesSeveralKeyspacesAtOnce(t *testing.T) {
	for name, c := range map[string]struct {
		processors int
		memory     int64
		squeezed   bool
		want       int32
	}{
		"large":          {16, 64 << 30, false, 5},
		"few processors": {2, 64 << 30, false, 1},
		"little memory":  {16, 1 << 30, false, 1},
		"a full disk":    {16, 64 << 30, true, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			before := runtime.GOMAXPROCS(c.processors)
			r := start(t, mvcc.Options{Memory: c.memory, FlushBytes: 16 << 10})
			runtime.GOMAXPROCS(before)
			for g := range flotilla.GroupID(8) {
				r.make(g + 1).apply(put("k", 20<<10))
			}

			var syncing atomic.Int32
			disk := make(chan struct{})
			r.store.ReplaceSyncs(func(*os.File) error {
				syncing.Add(1)
				<-disk
				return nil
			}, func(string) error { return nil })
			r.store.Squeeze(c.squeezed)
			go func() {
				defer close(disk)
				synctest.Wait()
				if syncing.Load() != c.want {
					t.Errorf("%s: %d flushes at once, want %d", name, syncing.Load(), c.want)
				}
			}()
			r.store.Tick()
			if r.store.Load()[2] != 0 {
				t.Errorf("%s: Tick has left %d bytes unflushed", name, r.store.Load()[2])
			}
		})
	}
}
