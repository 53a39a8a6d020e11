package syncs

import (
	"os/exec"
	"testing"
	"time"
)

func TestSyncsOfChildrenAreDelayedAndCounted(t *testing.T) {
	const delay = 100 * time.Millisecond
	p, err := NewParent(delay)
	if err != nil {
		t.Skip(err)
	}
	defer p.Close()
	dir := t.TempDir()
	for _, args := range [][]string{{dir}, {"--data", dir}} {
		began := time.Now()
		if err := p.Do(exec.Command("sync", args...).Run); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(began); took < delay {
			t.Errorf("sync %v took %v, want at least %v", args, took, delay)
		}
	}
	if err := exec.Command("sync", dir).Run(); err != nil { // not a child of p
		t.Fatal(err)
	}
	if n, err := p.Count(); err != nil {
		t.Skip(err)
	} else if n != 2 {
		t.Errorf("counted %d syncs, want 2", n)
	}
}
