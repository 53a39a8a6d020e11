package tree

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func emptyVersion(t *testing.T) Version {
	pool := &Pool{Sync: func(*os.File) error { return nil }, MaxCached: 1 << 20}
	v, err := pool.Create(filepath.Join(t.TempDir(), "f"))
	must(t, err)
	t.Cleanup(func() { v.File.Release() })
	return v
}

func scanKeys(t *testing.T, m Map, from, to string) (keys []string) {
	r := Reader{Map: m}
	r.Scan([]byte(from), []byte(to), func(key, _ []byte) bool {
		keys = append(keys, string(key))
		return true
	})
	must(t, r.Err)
	return keys
}

func TestAReadLeavesItsLargeNeighboursAlone(t *testing.T) {
	small, large := []byte("v"), make([]byte, 1<<20)
	v, err := emptyVersion(t).Merge([]Entry{
		{[]byte("b"), large}, {[]byte("d"), small}, {[]byte("f"), large}, {[]byte("h"), large},
	})
	must(t, err)
	m := Map{Stored: v}
	m.Recent.Set([]byte("e"), small)
	scanKeys(t, m, "d", "d0") // The small nodes are now cached.
	reads := 0
	v.File.BeginRead = func() func() {
		reads++
		return func() {}
	}

	for _, c := range []struct {
		from, to string
		want     []string
	}{
		{"a", "b", nil},
		{"c", "f", []string{"d", "e"}},
		{"f0", "h", nil},
		{"i", "z", nil},
	} {
		reads = 0
		got := scanKeys(t, m, c.from, c.to)
		missing := (&Reader{Map: m}).Get([]byte(c.from))
		if !slices.Equal(got, c.want) || missing != nil || reads > 0 {
			t.Errorf("%s to %s has %q after %d reads of the file, want %q", c.from, c.to, got, reads, c.want)
		}
	}
}

// Readers skip a large leaf by its first key, so no merge may put another entry into it.
func TestRangesAreExactAmongValuesOfAllSizes(t *testing.T) {
	rng, v := rand.New(rand.NewPCG(5, 6)), emptyVersion(t)
	key := func() string { return fmt.Sprintf("%03d", rng.IntN(300)) }
	exists := map[string]bool{}
	for range 100 {
		var changes []Entry
		for range 1 + rng.IntN(30) {
			sizes := []int{10, maxPending, 2 * maxSharedLeaf}
			e := Entry{[]byte(key()), make([]byte, rng.IntN(sizes[rng.IntN(len(sizes))]))}
			if rng.IntN(3) == 0 {
				e.Value = nil
			}
			changes = append(changes, e)
		}
		slices.SortFunc(changes, func(a, b Entry) int { return bytes.Compare(a.Key, b.Key) })
		changes = slices.CompactFunc(changes, func(a, b Entry) bool { return bytes.Equal(a.Key, b.Key) })
		for _, e := range changes {
			exists[string(e.Key)] = e.Value != nil
		}
		var err error
		v, err = v.Merge(changes)
		must(t, err)

		for range 20 {
			from, to := key(), key()
			var want []string
			for k, isThere := range exists {
				if isThere && from <= k && k < to {
					want = append(want, k)
				}
			}
			slices.Sort(want)
			m := Map{Stored: v}
			got, isFound := scanKeys(t, m, from, to), (&Reader{Map: m}).Get([]byte(from)) != nil
			if !slices.Equal(got, want) || isFound != exists[from] {
				t.Fatalf("%s to %s has %q, want %q; the first is found: %t", from, to, got, want, isFound)
			}
		}
	}
}
