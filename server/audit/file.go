package audit

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"flotilla/internal/sys/fileutil"
)

// file is one file of the audit log, with its rotated parts path.1 (the newest), path.2 and so on.
// It is opened for each write, so other tools may move or remove it at any time.
type file struct {
	path string
	// maxBytes is the size at which the file is rotated. maxParts is how many parts are kept, the
	// current file included.
	maxBytes int64
	maxParts int
	// synced makes each write durable. The busy files, of accesses and writes, are not synced,
	// because they may share their disk with the Raft log.
	synced bool
}

// append adds whole lines, or none.
func (f file) append(lines []byte) (err error) {
	if f.wouldOverflow(len(lines)) {
		if err := f.rotate(); err != nil {
			return err
		}
	}

	out, err := fileutil.OpenFile(f.path, os.O_RDWR|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()

	info, err := out.Stat()
	if err != nil || len(lines) == 0 {
		return err
	}

	var last [1]byte
	// If a crash has torn the last line, end it first.
	if n, _ := out.ReadAt(last[:], max(info.Size()-1, 0)); n == 1 && last[0] != '\n' {
		lines = append([]byte{'\n'}, lines...)
	}

	_, err = out.Write(lines)
	if err == nil && f.synced {
		err = out.Sync()
	}
	if err != nil {
		_ = out.Truncate(info.Size()) // The caller retries the lines. At worst some appear twice.
	}
	return err
}

// wouldOverflow reports whether n more bytes would take a file that is not empty beyond its limit.
func (f file) wouldOverflow(n int) bool {
	info, err := os.Stat(f.path)
	if err != nil || n == 0 || info.Size() == 0 {
		return false
	}
	return info.Size()+int64(n) > f.maxBytes
}

// rotate renames each part to the next number, up to the first free number or over the oldest part.
// So repeating a rotation that failed halfway loses no further part.
func (f file) rotate() error {
	if f.maxParts <= 1 {
		return os.Remove(f.path)
	}
	free := 1
	for ; free < f.maxParts-1; free++ {
		if _, err := os.Lstat(f.part(free)); errors.Is(err, fs.ErrNotExist) {
			break
		}
	}
	for n := free; n > 0; n-- {
		if err := os.Rename(f.part(n-1), f.part(n)); err != nil {
			return err
		}
	}
	return nil
}

// part returns the path of the nth rotated part. Part 0 is the current file.
func (f file) part(n int) string {
	if n == 0 {
		return f.path
	}
	return fmt.Sprintf("%s.%d", f.path, n)
}
