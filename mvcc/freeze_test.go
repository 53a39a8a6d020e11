package mvcc_test

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"testing"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
)

func expectFrozen(t *testing.T, frozen flotilla.Frozen, want []byte) {
	t.Helper()
	defer frozen.Close()
	var got bytes.Buffer
	_, err := frozen.WriteTo(&got)
	must(t, err)
	if !bytes.Equal(got.Bytes(), want) {
		t.Fatal("the frozen state is not that from before resume")
	}
}

func TestAFreezeCommitsItsOwnStateWhateverFollows(t *testing.T) {
	const flushBytes = 8 << 10
	free, random := int64(1<<40), rand.New(rand.NewPCG(1, 2))
	r := start(t, mvcc.Options{FlushBytes: flushBytes, FreeSpace: func(string) (int64, error) { return free, nil }})
	model := start(t, mvcc.Options{})
	both := func(commands ...[]byte) {
		r.apply(commands...)
		model.apply(commands...)
	}
	some := func() {
		for range random.IntN(12) {
			both(requestGen{random, r.Summary().Revision}.command(), mvccwire.SetQuota(0))
		}
	}
	meanwhile := []struct {
		do    func()
		fails bool
	}{
		{do: func() {}},
		{do: func() { must(t, r.Flush()) }},
		{do: func() { r.tick(30) }},
		{do: func() { both(put("a large batch", 5*flushBytes)) }},
		{do: func() { free = 0 }, fails: true},
		{do: func() { must(t, r.Restore(r.index, bytes.NewReader(r.state()))) }, fails: true},
	}
	for round := range 60 {
		some()
		both(put("bulk", flushBytes))
		c, want, index := meanwhile[round%len(meanwhile)], model.state(), r.index
		frozen, err := r.FreezeBeside(func(*atomic.Uint64) {
			some()
			c.do()
		})
		free = 1 << 40
		if (err != nil) != c.fails || errors.Is(err, flotilla.ErrReopen) {
			t.Fatalf("round %d: %v", round, err)
		} else if err == nil {
			expectFrozen(t, frozen, want)
			if r.Applied() < index {
				t.Fatalf("round %d: the file ends before the frozen state", round)
			}
		}

		r.tick(random.IntN(30))
		must(t, r.Flush())
		if random.IntN(2) == 0 {
			r.crash()
		}
		if !bytes.Equal(r.state(), model.state()) ||
			!bytes.Equal(r.query(txn(everything(0))), model.query(txn(everything(0)))) {
			t.Fatalf("round %d: the state differs from the model", round)
		}
	}
}

func TestAFreezeResumesWhileAnotherFlushWaitsForTheDisk(t *testing.T) {
	r := start(t, mvcc.Options{})
	syncing := make(chan struct{})
	disk := make(chan struct{})
	ended := make(chan error)
	hang := sync.OnceFunc(func() {
		close(syncing)
		<-disk
	})
	r.store.ReplaceSyncs(func(*os.File) error {
		hang()
		return nil
	}, func(string) error { return nil })
	r.apply(put("k", 1))
	go func() { ended <- r.Flush() }()
	<-syncing
	r.apply(put("k", 2))
	want := r.state()
	frozen, err := r.FreezeBeside(func(progress *atomic.Uint64) {
		before := progress.Load()
		r.apply(put("k", 3))
		if progress.Load() != before {
			t.Error("a command counts as progress of the flush that hangs")
		}
		close(disk)
	})
	must(t, errors.Join(err, <-ended))
	expectFrozen(t, frozen, want)
	r.crash()
	if r.index != 2 || !bytes.Equal(r.state(), want) {
		t.Fatalf("the file has another state, at index %d", r.index)
	}
}

func TestALongFlushShowsProgressAllAlong(t *testing.T) {
	const records = 100
	r := start(t, mvcc.Options{FlushBytes: records << 12})
	for range records {
		r.apply(put("k", 4<<10))
	}
	var progress *atomic.Uint64
	frozen, err := r.FreezeBeside(func(p *atomic.Uint64) { progress = p })
	must(t, err)
	defer frozen.Close()
	if steps := progress.Load(); steps < records/2 {
		t.Errorf("%d steps for %d records that fill a leaf each", steps, records)
	}
}
