package syncs

import (
	"errors"
	"io/fs"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"flotilla/internal/testutil/testenv"
)

// needKernel skips the test if err comes from missing rights or a missing feature of the kernel.
// Other errors fail it.
func needKernel(t *testing.T, err error) {
	t.Helper()
	for _, lack := range []error{
		fs.ErrPermission, fs.ErrNotExist, errors.ErrUnsupported, syscall.EINVAL, syscall.ENODEV,
	} {
		testenv.Require(t, !errors.Is(err, lack), "root, tracepoints and the seccomp of Linux 5.19: %v", err)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestSyncsOfChildrenAreDelayedAndCounted(t *testing.T) {
	const delay = 100 * time.Millisecond
	p, err := NewParent(delay)
	needKernel(t, err)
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
	n, err := p.Count()
	needKernel(t, err)
	if n != 2 {
		t.Errorf("counted %d syncs, want 2", n)
	}
}
