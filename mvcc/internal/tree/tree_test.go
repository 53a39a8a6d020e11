package tree

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"flotilla/internal/testutil/testenv"
)

var must = testenv.Must

func agree(t *testing.T, m Map, want map[string]string, from string) {
	t.Helper()
	r := Reader{Map: m, Once: len(want)%2 == 0}
	var got []string
	r.Scan([]byte(from), []byte{0xff}, func(key, value []byte) bool {
		got = append(got, string(key))
		v := r.Get(key)
		if v == nil || string(v) != string(r.GetUncached(key)) || string(v) != string(value) ||
			string(v) != want[string(key)] {
			t.Fatalf("key %.20q has %.20q and %.20q, want %.20q", key, value, v, want[string(key)])
		}
		return true
	})
	must(t, r.Err)
	keys := slices.DeleteFunc(slices.Sorted(maps.Keys(want)), func(k string) bool { return k < from })
	if !slices.Equal(got, keys) {
		t.Fatalf("%d keys from %q, want %d", len(got), from, len(keys))
	}
	if _, there := want[from]; there != (r.Get([]byte(from)) != nil) {
		t.Fatalf("Get(%q) disagrees", from)
	}
}

func liveBytes(r *Reader, at ref) int64 {
	n, sum := r.node(at, nil), int64(at.size)
	for i := 0; n != nil && n.level() > 0 && i < n.count(); i++ {
		sum += liveBytes(r, n.child(i))
	}
	return sum
}

// The tree grows to several levels and shrinks to nothing, with keys longer than a node among
// the others.
func TestTreeIsAnOrderedMap(t *testing.T) {
	const keys = 700
	key := func(i int) string {
		return fmt.Sprintf("%04d%s", i, strings.Repeat("k", 9000*(i%200/197)+i%150))
	}
	rng, pool, path := rand.New(rand.NewPCG(1, 2)), &Pool{
		Sync: func(*os.File) error { return nil },
	}, filepath.Join(t.TempDir(), "f")
	pool.MaxCached = 64 << 10
	pool.Hot = func(key []byte) bool { return key[3]%2 == 0 }
	pool.Scattered = func(key []byte) bool { return key[1]%2 == 0 }
	empty, err := pool.Create(path)
	must(t, err)
	defer empty.File.Release()

	m, want := Map{Stored: empty}, map[string]string{}
	for round := range 80 {
		old, oldWant := m, maps.Clone(want)
		at, n, step, deletes := rng.IntN(keys), rng.IntN(200), 1+rng.IntN(2)*rng.IntN(90), rng.IntN(3) == 0
		if round/4 == 10 {
			n, step, deletes = keys, 1, true
		}

		for i := range n {
			k := key((at + i*step) % keys)
			m.Recent.Undo(m.Recent.Set([]byte(key(i)), []byte("taken back")))
			if deletes {
				m.Recent.Set([]byte(k), nil)
				delete(want, k)
			} else {
				want[k] = strings.Repeat("v", rng.IntN(300))
				m.Recent.Set([]byte(k), []byte(want[k]))
			}
		}

		agree(t, m, want, key(rng.IntN(keys)))
		if round%3 > 0 {
			m.Stored, err = m.Stored.Merge(m.Sealed.Changes())
			must(t, err)
			must(t, m.Stored.Commit([]byte{byte(round)}))
			m.Sealed, m.Recent = m.Recent, Layer{}
			loaded, metadata, err := pool.Load(path)
			must(t, err)
			if loaded.root != m.Stored.root ||
				metadata[0] != byte(round) ||
				loaded.Live != liveBytes(&Reader{Map: m}, loaded.root) {
				t.Fatalf("round %d: loaded %+v with note %v, stored %+v", round, loaded, metadata, m.Stored)
			}
		}
		agree(t, old, oldWant, "")
	}
}

// The entries come in one buffer, in runs of any length, and some are larger than a node.
func TestAppendedEntriesFollowTheOthers(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 4))
	pool := &Pool{Sync: func(*os.File) error { return nil }}
	v, err := pool.Create(filepath.Join(t.TempDir(), "f"))
	must(t, err)
	defer v.File.Release()

	want := map[string]string{}
	for range 30 {
		var key, value []byte
		v, err = v.Append(func(yield func(key, value []byte) bool) {
			for range rng.IntN(3) * rng.IntN(1+rng.IntN(200)) {
				key = fmt.Appendf(key[:0], "%06d%*s", len(want), rng.IntN(200), "")
				value = fmt.Appendf(value[:0], "%*d", rng.IntN(300)+9000*(rng.IntN(20)/19), len(want))
				want[string(key)] = string(value)
				if !yield(key, value) {
					return
				}
			}
		})
		must(t, err)
		agree(t, Map{Stored: v}, want, "")
		if live := liveBytes(&Reader{Stored: v}, v.root); live != v.Live {
			t.Fatalf("%d live bytes, and %d are counted", live, v.Live)
		}
	}
}
