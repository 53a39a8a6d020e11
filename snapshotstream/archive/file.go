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
	// Fresh keeps the existing file. Create and Commit then fail with fs.ErrExist.
	Fresh Policy = iota
	// Replace replaces the existing file once the new archive is complete.
	Replace
)

// File writes an archive, the saved snapshots of a cluster's groups, to a file. Until Commit, the
// data is in a temporary file, whose name is the target's path followed by ".flotilla-partial". If
// such a file is left behind, the next Create for that path removes it.
type File struct {
	*Writer
	path   string
	file   *fileutil.PendingFile
	buffer *bufio.Writer
}

// Create begins an archive that Commit will put at path, with mode 0600. The manifest m says which
// cluster is saved, when and by which program. Create fails with fs.ErrExist if path exists and
// policy is Fresh, with ErrManifest if m is invalid, or with an error of the file system.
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
