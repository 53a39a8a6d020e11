package archive

import (
	"bufio"
	"errors"
	"fmt"

	"flotilla/internal/sys/fileutil"
)

// Policy says what to do if the target file exists.
type Policy uint8

// The policies.
const (
	// Fresh leaves it alone: Create and Commit fail with fs.ErrExist.
	Fresh Policy = iota
	// Replace replaces it, when the new one is complete.
	Replace
)

// File writes an archive to a file. Until Commit, the data is in PATH.flotilla-partial, which the
// next Create removes.
type File struct {
	*Writer
	path   string
	file   *fileutil.PendingFile
	buffer *bufio.Writer
}

// Create begins an archive that is to be at path, mode 0600. Errors: fs.ErrExist, ErrManifest, the
// file system's.
func Create(path string, m Manifest, policy Policy) (*File, error) {
	file, err := fileutil.CreatePending(path, policy == Replace)
	if err != nil {
		return nil, err
	}
	f := &File{path: path, file: file, buffer: bufio.NewWriterSize(file, bufferBytes)}
	f.Writer, err = NewWriter(f.buffer, m)
	if err != nil {
		return nil, errors.Join(err, f.Abort())
	}
	return f, nil
}

// Commit ends the archive and durably gives the file its final name. After an error the new archive
// is either absent or, if only the last steps failed, complete but perhaps not durable.
func (f *File) Commit() error {
	err := f.Close()
	if err == nil {
		err = f.buffer.Flush()
	}
	if err != nil {
		return errors.Join(fmt.Errorf("save to %s: %w", f.path, err), f.Abort())
	}
	return f.file.Commit()
}

// Abort throws the archive away. After Commit it does nothing.
func (f *File) Abort() error { return f.file.Abort() }
