package saved

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"flotilla/internal/util/byteio"
	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/archive"
)

// Target says where and how WriteArchive writes an archive.
type Target struct {
	Path string
	// Policy says what to do if a file exists at Path.
	Policy archive.Policy
	// Saved is the time of the save, and Program is the program that made it. Both are recorded in
	// the archive's manifest.
	Saved   time.Time
	Program string
	// Progress, if not nil, is called after each group. The groups are written in the order of
	// their ids, from group 0 on.
	Progress func(done, all int)
}

// Written is the size and the checksum of a complete archive.
type Written struct {
	Bytes uint64
	Sum   [32]byte
}

// WriteArchive writes c to an archive, in the format of `flotilla snapshot save`. It writes either
// the whole file or nothing.
//
// c is what one source, such as a backup or a stopped node's directory, has of a cluster: its
// catalog, and the state of each group. An archive holds one snapshot for each group, beginning
// with group 0. A group for which c has no state is written as an empty group of the key-value
// store.
func (c *Cluster) WriteArchive(ctx context.Context, to Target) (Written, error) {
	f, err := archive.Create(to.Path, archive.Manifest{
		ClusterID: c.ID,
		Cluster:   c.Name,
		Epoch:     c.Catalog.Epoch,
		Saved:     to.Saved.UTC().Truncate(time.Second),
		Program:   to.Program,
	}, to.Policy)
	if err != nil {
		return Written{}, err
	}

	w := &archiveWriter{cluster: c, target: to, file: f}
	if err := w.fill(ctx); err != nil {
		return Written{}, errors.Join(err, f.Abort())
	}
	if err := f.Commit(); err != nil {
		return Written{}, err
	}
	return Written{f.Bytes(), f.Sum()}, nil
}

// archiveWriter is the state of one call of WriteArchive.
type archiveWriter struct {
	cluster *Cluster
	target  Target
	file    *archive.File
}

// fill adds the catalog, and then each group in the order that the archive asks for.
func (w *archiveWriter) fill(ctx context.Context) error {
	if err := w.addCatalog(); err != nil {
		return err
	}
	all := len(slices.Collect(w.file.Catalog().Live()))
	for done := 1; ; done++ {
		if w.target.Progress != nil {
			w.target.Progress(done, all)
		}
		id, more := w.file.Next()
		if !more {
			return nil
		}
		if err := w.addGroup(ctx, id); err != nil {
			return err
		}
	}
}

func (w *archiveWriter) addCatalog() error {
	view := w.cluster.Catalog
	var body bytes.Buffer
	if _, err := view.WriteState(&body); err != nil {
		return err
	}
	at := w.cluster.Groups[wire.MetadataGroup].Position
	// EpochTerm is the term in which the epoch last rose, and only a leader of a later term raises
	// it again. So the snapshot's term must be at least that.
	at.Term = max(at.Term, view.EpochTerm)
	return w.encode(wire.MetadataGroup, at, bytes.NewReader(body.Bytes()))
}

// addGroup adds the snapshot of a data group. A snapshot begins with the length and the checksum of
// its body, so the body must be read twice. How that is done depends on the group's State:
//   - If it is Repeatable, its Write is called twice.
//   - Otherwise the output of Write is kept in a temporary file (spool).
func (w *archiveWriter) addGroup(ctx context.Context, id wire.GroupID) (err error) {
	state := State{Write: WriteEmptyKV, Repeatable: true}
	if g := w.cluster.Groups[id]; g != nil && g.Open != nil {
		state, err = g.Open(ctx)
		if err != nil {
			return err
		}
	}
	if state.Close != nil {
		defer state.Close() // An error only leaves temporary files behind.
	}

	if state.Repeatable {
		body := &repeatedBody{write: state.Write}
		defer body.stop()
		return w.encode(id, state.Position, body)
	}
	body, err := spool(ctx, filepath.Dir(w.target.Path), state.Write)
	if err != nil {
		return fmt.Errorf("group %d: %w", id, err)
	}
	defer body.Close()
	return w.encode(id, state.Position, body)
}

func (w *archiveWriter) add(snapshot io.Reader) error {
	_, err := w.file.Add(snapshot)
	return err
}

// encode adds a snapshot of group id, which it makes from body, at the log position at.
func (w *archiveWriter) encode(id wire.GroupID, at Position, body io.ReadSeeker) error {
	// The format does not allow an index or a term of 0. The membership does not matter, because a
	// restore replaces it.
	g, _ := w.cluster.Catalog.FindGroup(id)
	state := snapshotstream.State{
		Group:      id,
		Index:      max(at.Index, 1),
		Term:       max(at.Term, 1),
		Membership: wire.Membership{Voters: g.Members.Voters},
		Epoch:      snapshotstream.Epoch(w.cluster.Epoch),
	}
	return byteio.Pipe(func(snapshot io.Writer) error { return archive.Encode(snapshot, state, body) }, w.add)
}

// spool stores the output of write in a temporary file in dir, and returns the file, positioned at
// its start. The file is removed from dir immediately, so it disappears when it is closed.
func spool(ctx context.Context, dir string, write func(io.Writer) error) (*os.File, error) {
	f, err := os.CreateTemp(dir, ".salvage-*")
	if err != nil {
		return nil, err
	}
	buffer := bufio.NewWriter(f)
	err = os.Remove(f.Name())
	if err == nil {
		err = write(buffer)
	}
	if err == nil {
		err = errors.Join(buffer.Flush(), context.Cause(ctx))
	}
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// repeatedBody is an io.ReadSeeker for the output of a State.Write that is Repeatable. To go back
// to the start, it calls write again, so it needs no temporary file.
type repeatedBody struct {
	write   func(io.Writer) error
	pipe    *io.PipeReader // nil until the first Read, and after a Seek
	writing sync.WaitGroup
}

// Read implements io.Reader.
func (b *repeatedBody) Read(p []byte) (int, error) {
	if b.pipe == nil {
		var to *io.PipeWriter
		b.pipe, to = io.Pipe()
		b.writing.Go(func() {
			buffer := bufio.NewWriterSize(to, snapshotstream.DefaultChunk)
			err := guard.Catch(func() error { return b.write(buffer) })
			if err == nil {
				err = buffer.Flush()
			}
			to.CloseWithError(err)
		})
	}
	return b.pipe.Read(p)
}

// Seek implements io.Seeker, but only for the start.
func (b *repeatedBody) Seek(offset int64, whence int) (int64, error) {
	if offset != 0 || whence != io.SeekStart {
		return 0, errors.ErrUnsupported
	}
	b.stop()
	return 0, nil
}

// stop interrupts the running call of write, if any, and waits for it to return.
func (b *repeatedBody) stop() {
	if b.pipe != nil {
		_ = b.pipe.Close() // it never fails
		b.writing.Wait()
		b.pipe = nil
	}
}
