package aside

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/sys/fileutil"
)

// An operator may put aside/ on a spare disk, which no rename reaches. A part that is a directory
// then stays on its disk like any volume (volume.go). This file handles the parts that are files,
// such as catalog.db. They are small, and are copied.

// freeSpace is fileutil.FreeSpace, except in tests.
var freeSpace = fileutil.FreeSpace

// checkRoomForCopies fails if the folder lies on a spare disk that has no space for the files among
// parts. Move thus refuses while the data directory is still whole.
func (p place) checkRoomForCopies(parts []string) error {
	// A file may need this much besides its bytes, for its last block and its name.
	const slackBytes = 64 << 10
	folder, err := os.Stat(p.path())
	if err != nil {
		return err
	}

	var need int64
	for _, part := range parts {
		file, err := os.Lstat(filepath.Join(p.dataDir, part))
		if err == nil && file.Mode().IsRegular() && !onOneDisk(file, folder) {
			need += file.Size() + slackBytes
		}
	}
	if need == 0 {
		return nil
	}
	if _, err := fileutil.CheckSpace(freeSpace, filepath.Dir(p.path()), need); err != nil {
		return fmt.Errorf("no file has moved: %w", err)
	}
	return nil
}

func onOneDisk(a, b os.FileInfo) bool {
	return a.Sys().(*syscall.Stat_t).Dev == b.Sys().(*syscall.Stat_t).Dev
}

// takeCopy moves a part that is a file to the spare disk. The copy gets its name only when it is
// whole. After a crash, isCopy tells the original from a new file with its name.
func (p place) takeCopy(part string) error {
	content, err := os.ReadFile(filepath.Join(p.dataDir, part))
	if err != nil {
		return err
	}
	if err := fileutil.WriteAtomic(filepath.Join(p.path(), part), content); err != nil {
		return err
	}
	reached(crashpoint.AsideCopied)
	return p.removeOriginal(part)
}

// isCopy reports whether the two paths are files that are known to have the same content.
func isCopy(original, copied string) bool {
	want, err := os.ReadFile(copied)
	if err != nil {
		return false
	}
	got, err := os.ReadFile(original)
	return err == nil && bytes.Equal(got, want)
}
