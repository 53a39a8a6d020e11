package disk

import (
	"os/exec"
	"path/filepath"
)

// Rot is FlipIn below the kernel's cache, or Flip if text is nil. Ordinary reads and mappings go on
// showing the intact bit until the kernel drops the page, and only a read with O_DIRECT shows the
// wrong one. The disk must not hang. Errors: ErrNoFile, ErrNoFUSE.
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

// edit first has another process read the file, so that the cache has all of it.
func (b belowCache) edit(path string, change func(rawFile, int64) error) error {
	readErr := exec.Command("cat", filepath.Join(b.dir, path)).Run()
	if _, err := b.volume.edit(path, change); err != nil {
		return err // This also reports a file that was removed before it was read.
	}
	return readErr
}
