package syncs

import (
	"errors"
	"io/fs"
	"os/exec"
	"syscall"
	"testing"

	"flotilla/internal/testutil/testenv"
)

// needKernel skips the test if err comes from missing rights or a missing feature of the kernel.
// Other errors fail it.
func needKernel(t *testing.T, err error) {
	t.Helper()
	for _, lack := range []error{
		fs.ErrPermission, fs.ErrNotExist, errors.ErrUnsupported, syscall.EINVAL, syscall.ENODEV,
	} {
		testenv.Require(t, !errors.Is(err, lack), "root and tracepoints: %v", err)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestSyncsOfChildrenAreCounted(t *testing.T) {
	p := NewParent()
	defer p.Close()

	dir := t.TempDir()
	for _, args := range [][]string{{dir}, {"--data", dir}} {
		if err := p.Do(exec.Command("sync", args...).Run); err != nil {
			t.Fatal(err)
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
