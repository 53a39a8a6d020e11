package mvcc_test

import (
	"testing"

	"flotilla/internal/testutil/disktest"
	"flotilla/mvcc"
)

func TestScrubRepairsCorruptionBelowThePageCache(t *testing.T) {
	disk := disktest.NewDisk(t)
	r := (&replica{
		t:       t,
		dir:     disk.Dir + "/keyspaces",
		options: mvcc.Options{FreeSpace: func(string) (int64, error) { return 1 << 40, nil }},
	}).open()
	r.apply(put("a corrupted key", 5000))
	must(t, r.Flush())
	for _, text := range []string{"FLKT", "a corrupted key"} {
		left := disk.Corrupt(text)
		_, damaged, err := r.store.Scrub(func(int) error { return nil })
		must(t, err)
		if damaged != 1 || left() != 0 {
			t.Fatalf("%q: %d damaged files, and %d bits are still flipped", text, damaged, left())
		}
	}
	r.apply(put(8, 5000))
}
