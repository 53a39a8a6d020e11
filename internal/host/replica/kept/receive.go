package kept

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"flotilla/internal/admin/ops"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/byteio"
	"flotilla/internal/util/readahead"
)

const (
	// maxPartsAhead bounds the parts that are requested at a time.
	maxPartsAhead = 8
	// maxContentsBytes bounds the table of contents, most of which is a catalog.
	maxContentsBytes = 256 << 20
	// endTimeout bounds the request that gives a ticket back.
	endTimeout = 2 * time.Second
)

// Progress is told how many of a save's bytes have arrived.
type Progress func(done, total int64)

// Copy copies the folder or file that q names to target, which must not exist. The copy appears
// under that name only when it is whole and durable. progress may be nil.
func Copy(ctx context.Context, from Nodes, q ops.AsideRequest, target string, progress Progress) (Contents, error) {
	target = filepath.Clean(target)
	if _, err := os.Lstat(target); err == nil {
		return Contents{}, &fs.PathError{Op: "save to", Path: target, Err: fs.ErrExist}
	}
	scratch, err := os.MkdirTemp(filepath.Dir(target), "flotilla-scratch-")
	if err != nil {
		return Contents{}, err
	}
	defer os.RemoveAll(scratch) // it has at most an unfinished copy

	unfinished := filepath.Join(scratch, "copy")
	contents, err := Receive(ctx, from, q, unfinished, progress)
	if err != nil {
		return contents, err
	}
	if err := syncTree(unfinished); err != nil {
		return contents, err
	}
	if err := os.Rename(unfinished, target); err != nil {
		return contents, err
	}
	return contents, fileutil.SyncDir(filepath.Dir(target))
}

// Receive is like Copy for a temporary target. It syncs nothing, and may leave a part behind.
func Receive(
	ctx context.Context,
	from Nodes,
	q ops.AsideRequest,
	target string,
	progress Progress,
) (contents Contents, _ error) {
	ticket, err := from.Open(ctx, q)
	if err != nil {
		return contents, err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), endTimeout)
		defer cancel()
		// If this fails, the ticket expires.
		_, _ = from.Read(ctx, ops.AsidePartRequest{Node: q.Node, Ticket: ticket.Ticket, End: true})
	}()
	if ticket.ContentsBytes > maxContentsBytes {
		return contents, fmt.Errorf("the table of contents has %d bytes, which is too many", ticket.ContentsBytes)
	}

	err = byteio.Pipe(
		func(w io.Writer) error { return fetchParts(ctx, from, q, ticket, w, progress) },
		func(r io.Reader) (err error) {
			contents, err = unpack(r, ticket.ContentsBytes, target)
			return err
		},
	)
	return contents, err
}

// fetchParts writes all bytes of a save to w.
func fetchParts(
	ctx context.Context,
	from Nodes,
	q ops.AsideRequest,
	ticket ops.AsideTicket,
	w io.Writer,
	progress Progress,
) error {
	fetch := func(ctx context.Context, i int) ([]byte, error) {
		offset := int64(i) * ops.AsidePartBytes
		size := int(min(ops.AsidePartBytes, ticket.Bytes-offset))
		part, err := from.Read(ctx, ops.AsidePartRequest{Node: q.Node, Ticket: ticket.Ticket, Offset: offset})
		switch err := cmp.Or(err, context.Cause(ctx)); {
		case err != nil:
			return nil, err
		case len(part.Data) == 0:
			return make([]byte, size), nil
		case len(part.Data) != size:
			return nil, fmt.Errorf("the part at %d has %d bytes instead of %d", offset, len(part.Data), size)
		}
		return part.Data, nil
	}

	var done int64
	parts := int((ticket.Bytes + ops.AsidePartBytes - 1) / ops.AsidePartBytes)
	for part, err := range readahead.InOrder(ctx, parts, maxPartsAhead, fetch) {
		if err != nil {
			return err
		}
		if _, err := w.Write(part); err != nil {
			return err
		}
		done += int64(len(part))
		if progress != nil {
			progress(done, ticket.Bytes)
		}
	}
	return nil
}

// unpack reads the bytes of a save, and writes its files to target.
func unpack(r io.Reader, contentsBytes int64, target string) (contents Contents, _ error) {
	encoded, err := io.ReadAll(io.LimitReader(r, contentsBytes))
	if err != nil {
		return contents, err
	}
	if err := codec.Unmarshal(encoded, &contents); err != nil {
		return contents, fmt.Errorf("the table of contents cannot be read: %w", err)
	}
	if contents.Kind == ops.AsideFolder {
		if err := os.Mkdir(target, 0o700); err != nil {
			return contents, err
		}
	}

	buffer := make([]byte, ops.AsidePartBytes)
	for _, f := range contents.Files {
		if f.Path != "" && !filepath.IsLocal(f.Path) {
			return contents, fmt.Errorf("the node has sent %.100q, which is outside of the folder", f.Path)
		}
		if err := writeSparse(filepath.Join(target, f.Path), r, f.Bytes, buffer); err != nil {
			return contents, err
		}
	}
	return contents, nil
}

// writeSparse makes a file of the next size bytes of r. It leaves holes for runs of zeros, so that
// the copy of a log takes no more space than the log.
func writeSparse(path string, r io.Reader, size int64, buffer []byte) (err error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()

	for offset := int64(0); offset < size; offset += int64(len(buffer)) {
		piece := buffer[:min(int64(len(buffer)), size-offset)]
		if _, err := io.ReadFull(r, piece); err != nil {
			return err
		}
		if isZero(piece) {
			continue
		}
		if _, err := f.WriteAt(piece, offset); err != nil {
			return err
		}
	}
	return f.Truncate(size)
}

// syncTree makes root and all below it durable, since the original may be discarded next.
func syncTree(root string) error {
	return filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		return errors.Join(f.Sync(), f.Close())
	})
}
