package disk

import (
	"os/exec"
	"path/filepath"
)

// Rot inverts one bit on the disk, but leaves the kernel's cache intact. Ordinary reads and
// mappings go on showing the intact bit until the kernel drops the page, and only a read with
// O_DIRECT shows the wrong one.
//
// The bit is in a random file of the given kind. It lies in an occurrence of text, or in any byte
// that holds data if text is nil. Rot returns a description of the bit. It reads the file, so do
// not call it while the disk hangs. The error wraps ErrNoFile if there is no such file, and is
// ErrNoFUSE if the disk is not a FUSE mount.
func (d *Disk) Rot(kind Kind, text []byte) (string, error) {
	if d.mount == nil {
		return "", ErrNoFUSE
	}
	return d.damage(belowCache{d.mount, d.dir}, kind, text, flip)
}

// DropCache makes the kernel forget the pages of all files, as a reboot does.
func (d *Disk) DropCache() error {
	if d.mount == nil {
		return ErrNoFUSE
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mount.dropPages(d.mount.volume.known()...)
}

// belowCache is a mount whose edits the kernel does not hear of.
type belowCache struct {
	*mount
	dir string
}

// edit calls the function change to modify the file at path, without telling the kernel. It first
// has another process read the file, so that the kernel's cache has all the intact bytes. This
// process cannot do that read, because it must not open its own mount; see the package comment.
func (b belowCache) edit(path string, change func(rawFile, int64) error) error {
	readErr := exec.Command("cat", filepath.Join(b.dir, path)).Run()
	if _, err := b.volume.edit(path, change); err != nil {
		return err // This also reports a file that was removed before it was read.
	}
	return readErr
}
