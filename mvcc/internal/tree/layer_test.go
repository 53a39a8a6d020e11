package tree

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"flotilla/internal/testutil/testenv"
)

// model is what a Layer must show. A nil value is a deletion.
type model map[string][]byte

func sameEntry(a, b Entry) bool {
	return bytes.Equal(a.Key, b.Key) && bytes.Equal(a.Value, b.Value) && (a.Value == nil) == (b.Value == nil)
}

func (m model) between(from, to string) (entries []Entry) {
	for key, value := range m {
		if from <= key && key < to {
			entries = append(entries, Entry{[]byte(key), value})
		}
	}
	slices.SortFunc(entries, func(a, b Entry) int { return bytes.Compare(a.Key, b.Key) })
	return entries
}

const modelKeys = 4000

// someKey returns one of a few hot keys or of many others, in a few tables. Some differ only late
// or only in their length, and those of one table rise with the number of keys. Rarely a key is
// empty, or longer than a chunk.
func (m model) someKey(rng *rand.Rand) string {
	switch n := rng.IntN(2000); {
	case n == 0:
		return ""
	case n == 1:
		return fmt.Sprintf("%04d%*s", rng.IntN(modelKeys), maxChunk-40+rng.IntN(80), "")
	case n < 200:
		return fmt.Sprintf("2000%s%.*s", make([]byte, rng.IntN(20)), rng.IntN(2), "x")
	case n < 400:
		return fmt.Sprintf("4%05d", len(m))
	case n < 800:
		return fmt.Sprintf("%04d", n%3*1000)
	}
	return fmt.Sprintf("%04d", rng.IntN(modelKeys))
}

func someValue(rng *rand.Rand) []byte {
	switch n := rng.IntN(300); {
	case n < 30:
		return nil
	case n < 60:
		return []byte{}
	case n < 70:
		return fmt.Appendf(nil, "%*d", rng.IntN(6000), rng.Uint32())
	}
	return fmt.Append(nil, rng.Uint64()>>rng.IntN(64))
}

// differs compares some lookups and a scan.
func (m model) differs(l Layer, rng *rand.Rand) error {
	for range 40 {
		key := m.someKey(rng)
		want, there := m[key]
		if got, found := l.get([]byte(key)); found != there || !sameEntry(Entry{nil, got}, Entry{nil, want}) {
			return fmt.Errorf("key %.9q has %.20q (%t), want %.20q (%t)", key, got, found, want, there)
		}
	}

	first := rng.IntN(modelKeys + 100)
	from := fmt.Sprintf("%04d", first)
	to := fmt.Sprintf("%04d", first+300)[:1+rng.IntN(4)]
	var got []Entry
	for c := l.seek([]byte(from), []byte(to)); c.valid; c.next() {
		got = append(got, c.Entry)
	}
	if want := m.between(from, to); !slices.EqualFunc(got, want, sameEntry) {
		return fmt.Errorf("the %d entries from %s on are not the %d wanted", len(got), from, len(want))
	}
	return nil
}

// change makes the changes of one command to l. It rolls some commands back, and makes the others
// to m as well.
func (m model) change(l *Layer, rng *rand.Rand) {
	var undo []Undo
	refused := rng.IntN(4) == 0
	for range rng.IntN(40) {
		key, value := m.someKey(rng), someValue(rng)
		scratch := bytes.Clone(value)
		undo = append(undo, l.Set([]byte(key), scratch))
		clear(scratch)
		if !refused {
			m[key] = value
		}
	}
	for _, u := range slices.Backward(undo) {
		if refused {
			l.Undo(u)
		}
	}
}

// Each published copy is read by a goroutine of its own while the writer goes on, and once more at
// the end.
func TestCopiesOfALayerNeverChange(t *testing.T) {
	for seed := range uint64(2) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var layer Layer
		var readers sync.WaitGroup
		want, written := model{}, make(chan struct{})
		for batch := range uint64(24) {
			draft, next := layer, maps.Clone(want)
			for range 1 + rng.IntN(16) {
				next.change(&draft, rng)
			}

			must(t, next.differs(draft, rng))
			if rng.IntN(6) == 0 {
				continue // the draft is dropped
			}

			layer, want = draft, next
			readers.Go(func() {
				rng, given := rand.New(rand.NewPCG(seed, batch)), draft.Changes()
				during := next.differs(draft, rng)
				<-written
				if after := next.differs(draft, rng); during != nil || after != nil {
					t.Errorf("seed %d, batch %d: beside the writer: %v; after it: %v", seed, batch, during, after)
				}
				if batch%4 == 0 && !slices.EqualFunc(given, next.between("", "~"), sameEntry) {
					t.Errorf("seed %d, batch %d: the changes are wrong, or have not stayed as they were", seed, batch)
				}
			})
		}
		close(written)
		readers.Wait()
	}
}

func TestOldValueOfAHotKeyIsFewStepsAway(t *testing.T) {
	const changes = 1 << 12
	var l Layer
	var copies []Layer
	for i := range changes {
		l.Set([]byte("hot"), fmt.Append(nil, i))
		copies = append(copies, l)
	}

	_, item := l.memory.find([]byte("hot"))
	newest := address(*l.memory.word(item + itemNewest))
	// With the newer half of the chain cut, only a reader that jumps over it finds its value.
	for change, n := newest, 0; change != item; n++ {
		previous := l.memory.word(change + updatePrevious)
		jump := l.memory.word(change + updateJump)
		change = address(*previous)
		if n > 1 && n < changes/2 {
			*previous, *jump = 0, 0
		}
	}

	for i := range changes/2 - 1 {
		if got, _ := copies[i].get([]byte("hot")); string(got) != fmt.Sprint(i) {
			t.Fatalf("copy %d has %q", i, got)
		}
	}
}

func TestLayerKnowsItsMemory(t *testing.T) {
	for _, c := range []struct{ layers, changes, size, maxBytes int }{
		{1000, 3, 20, 600},
		{30, 300, 300, 300 * 420},
		{1, 10_000, 20, 10_000 * 75},
		{1, 100, 9000, 100 * 10_000},
		{1, 1, 5 << 20, 5<<20 + 2*maxChunk},
	} {
		layers := make([]Layer, c.layers)
		value := make([]byte, c.size)
		counted := int64(0)
		before := testenv.LiveHeap()
		for i := range layers {
			for n := range c.changes {
				layers[i].Set(fmt.Appendf(nil, "%08d", n*7919%10_000), value)
			}
			dropped := layers[i]
			if i%2 == 1 {
				dropped.Set(nil, value)
				layers[i].Trim()
			}
			layers[i].Changes()
			counted += layers[i].Bytes
		}

		taken := testenv.LiveHeap() - before
		if layers[0].Bytes > int64(c.maxBytes) || taken > counted*21/20 || taken < counted*19/20 {
			t.Errorf("%+v: a layer counts %d bytes, and takes %d", c, layers[0].Bytes, taken/int64(c.layers))
		}
		runtime.KeepAlive(value)
	}
}

// Each key is the beginning of all that came before it, so a prefix of them tells only one from the
// rest. Sorting by prefixes alone takes hundreds of times as long as storing them, and the flushes
// of all keyspaces would wait for that.
func TestNestedKeysAreSortedQuickly(t *testing.T) {
	const keys, step = 3000, prefixBytes + 1
	spent := func() time.Duration {
		var u syscall.Rusage
		must(t, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
		return time.Duration(u.Utime.Nano())
	}
	var l Layer
	longest := bytes.Repeat([]byte("k"), keys*step)
	for n := keys; n > 0; n-- {
		l.Set(longest[:n*step], nil)
	}

	before := spent()
	changes := l.Changes()
	if took := spent() - before; took > 2*time.Second || len(changes) != keys {
		t.Fatalf("%d keys after %v of processor time", len(changes), took)
	}

	for i, c := range changes {
		if len(c.Key) != (i+1)*step {
			t.Fatalf("key %d has %d bytes", i, len(c.Key))
		}
	}
}
