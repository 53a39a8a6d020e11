package disktest

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"flotilla/internal/testutil/testenv"
)

const imageBytes = 32 << 20

// Disk is an ext4 file system in an image file, mounted through a loop device. Changing the image
// changes the disk without touching the files' page cache.
type Disk struct {
	// Dir is the root of the file system.
	Dir   string
	t     testing.TB
	image *os.File
}

// NewDisk mounts a Disk. It skips the test on a machine that does not allow that.
func NewDisk(t testing.TB) *Disk {
	t.Helper()
	d, mounted := &Disk{t: t}, t.TempDir()
	d.image = d.keep(os.Create(filepath.Join(t.TempDir(), "image")))
	d.must(d.image.Truncate(imageBytes))
	for _, c := range [][]string{
		{"mkfs.ext4", "-q", "-b", "4096", "-O", "^has_journal", d.image.Name()},
		{"mount", "-o", "loop", d.image.Name(), mounted},
	} {
		out, err := exec.Command(c[0], c[1:]...).CombinedOutput()
		testenv.Require(t, err == nil, "root, mkfs.ext4 and loop devices: %v: %s", err, out)
	}
	// From here on only a descriptor keeps the file system, so even a test that is killed leaves no
	// mount behind.
	d.Dir = fmt.Sprintf("/proc/self/fd/%d", d.keep(os.Open(mounted)).Fd())
	d.must(exec.Command("umount", "--lazy", mounted).Run())
	return d
}

// Corrupt flips a bit in each occurrence of text on the disk. The function that it returns counts
// the bits that are still flipped.
func (d *Disk) Corrupt(text string) (left func() int) {
	d.t.Helper()
	corrupted := []byte(text)
	corrupted[0] ^= 1
	image := d.read()
	if !bytes.Contains(image, []byte(text)) {
		d.t.Fatalf("%q is not on the disk", text)
	}
	for at := bytes.Index(image, []byte(text)); at >= 0; at = bytes.Index(image, []byte(text)) {
		image[at] = corrupted[0]
		_, err := d.image.WriteAt(corrupted[:1], int64(at))
		d.must(err)
	}
	return func() int { return bytes.Count(d.read(), corrupted) }
}

func (d *Disk) read() []byte {
	b, err := os.ReadFile(d.image.Name())
	d.must(err)
	return b
}

// keep takes the result of opening a file, and keeps the file open until the test ends.
func (d *Disk) keep(f *os.File, err error) *os.File {
	d.must(err)
	d.t.Cleanup(func() { _ = f.Close() })
	return f
}

func (d *Disk) must(err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}
