package archive

import (
	"cmp"
	"encoding"
	"errors"
	"fmt"
	"io"

	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// Add is like Writer.Add, but can be retried. If r fails or holds a bad snapshot, Add removes what
// it wrote of the group, and may be called again for that group. An error of the file is permanent.
func (f *File) Add(r io.Reader) (snapshotstream.Header, error) {
	if f.err != nil {
		return snapshotstream.Header{}, f.err
	}
	// Save the hash's state and flush the buffer, to have a point to roll back to. Package sha256
	// documents that its hashes can be saved and restored.
	sum, err := f.out.sum.(encoding.BinaryMarshaler).MarshalBinary()
	if err := cmp.Or(err, f.buffer.Flush()); err != nil {
		f.err = fmt.Errorf("save to %s: %w", f.path, err)
		return snapshotstream.Header{}, f.err
	}

	length := f.out.n
	h, err := f.Writer.Add(r)
	// f.out.err holds any error of writing the file. If there is none, it is the input that has
	// failed, so undo the partial group.
	if err != nil && f.out.err == nil {
		if rollbackErr := f.rollBack(length, sum); rollbackErr != nil {
			f.err = fmt.Errorf("save to %s: %w", f.path, rollbackErr)
			return h, errors.Join(err, f.err)
		}
	}
	return h, err
}

// rollBack rolls the file back to length bytes, and its checksum to the state that it had there.
func (f *File) rollBack(length uint64, sum []byte) error {
	f.buffer.Reset(f.file)
	if err := f.file.Truncate(int64(length)); err != nil {
		return err
	}
	if _, err := f.file.Seek(int64(length), io.SeekStart); err != nil {
		return err
	}
	f.out.n, f.err = length, nil
	// f.left[0] is the group that was being added. If that is group 0, forget its catalog too.
	if f.left[0] == wire.MetadataGroup {
		f.catalog = nil
	}
	return f.out.sum.(encoding.BinaryUnmarshaler).UnmarshalBinary(sum)
}
