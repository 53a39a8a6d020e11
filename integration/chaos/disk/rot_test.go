package disk

import (
	"errors"
	"strings"
	"testing"
	"time"
)

func TestRotShowsOnlyPastTheCache(t *testing.T) {
	const intact = "left middle right"
	d := mounted(t, 1)
	sh(t, d, "echo "+intact+" >starts; echo other >restores")
	if _, err := d.Rot(Small, []byte("absent")); !errors.Is(err, ErrNoFile) {
		t.Errorf("rot in a text that no file has: %v", err)
	}

	must(t, d.DropCache())
	_, err := d.Rot(Small, []byte("middle"))
	must(t, err)
	rotten := sh(t, d, "dd if=starts iflag=direct bs=4096 status=none")
	if rotten == intact || !strings.HasPrefix(rotten, "left ") || !strings.HasSuffix(rotten, " right") {
		t.Errorf("the disk has %q, want another middle", rotten)
	}
	if got := sh(t, d, "cat starts"); got != intact {
		t.Errorf("the cache has %q, want %q", got, intact)
	}

	must(t, d.DropCache())
	if got := sh(t, d, "cat starts"); got != rotten {
		t.Errorf("without the cache a read gives %q, want %q", got, rotten)
	}
}

func TestSyncTimeDelaysOnlySyncsAndOutlastsHeal(t *testing.T) {
	const syncTime = 50 * time.Millisecond
	d := mounted(t, 1)
	must(t, d.SetSyncTime(syncTime))
	d.Heal()
	began := time.Now()
	sh(t, d, "echo a >f; sync f")
	if took, delayed := time.Since(began), d.Stats().Delayed; took < syncTime || delayed != 1 {
		t.Errorf("a write and a sync took %v, and %d calls were delayed", took, delayed)
	}
}
