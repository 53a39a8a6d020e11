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

	"flotilla/internal/replica/guard"
	"flotilla/internal/util/byteio"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/archive"
)

// Target says where and how a Cluster is written as an archive.
type Target struct {
	Path   string
	Policy archive.Policy
	// Saved and Program go into the manifest.
	Saved   time.Time
	Program string
	// Without are the groups that the archive's catalog shows as deleted.
	Without []wire.GroupID
	// Progress, if not nil, is called after each group. They go by rising ids, from group 0 on.
	Progress func(done, all int)
}

// Written describes a complete archive.
type Written struct {
	Bytes uint64
	Sum   [32]byte
}

// WriteArchive writes c as `flotilla snapshot save` would have, whole or not at all. A group of
// which c has no state becomes an empty group of kv.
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

// archiveWriter is one call of WriteArchive.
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
	at.Term = max(at.Term, view.EpochTerm) // only later terms raise the epoch
	return w.encode(wire.MetadataGroup, at, bytes.NewReader(body.Bytes()), func(snapshot io.Reader) (err error) {
		if len(w.target.Without) > 0 {
			snapshot, err = archive.Without(snapshot, w.target.Without)
			if err != nil {
				return err
			}
		}
		return w.add(snapshot)
	})
}

// addGroup adds the state of a data group. A snapshot begins with the length and the checksum of
// its body, so the body is read twice.
func (w *archiveWriter) addGroup(ctx context.Context, id wire.GroupID) (err error) {
	state := State{Write: WriteEmptyKV, Repeatable: true}
	if g := w.cluster.Groups[id]; g != nil && g.Open != nil {
		state, err = g.Open(ctx)
		if err != nil {
			return err
		}
	}
	if state.Close != nil {
		defer state.Close() // Scratch space that stays behind does the archive no harm.
	}

	switch {
	case state.Encoded != nil:
		return state.Encoded(w.add)
	case state.Repeatable:
		body := &repeatedBody{write: state.Write}
		defer body.stop()
		return w.encode(id, state.Position, body, w.add)
	}
	body, err := spool(ctx, filepath.Dir(w.target.Path), state.Write)
	if err != nil {
		return fmt.Errorf("group %d: %w", id, err)
	}
	defer body.Close()
	return w.encode(id, state.Position, body, w.add)
}

func (w *archiveWriter) add(snapshot io.Reader) error {
	_, err := w.file.Add(snapshot)
	return err
}

// encode passes a snapshot of the group id to use.
func (w *archiveWriter) encode(id wire.GroupID, at Position, body io.ReadSeeker, use func(io.Reader) error) error {
	// The format has no index 0 or term 0. A restore replaces the membership.
	g, _ := w.cluster.Catalog.FindGroup(id)
	state := snapshotstream.State{
		Group:      id,
		Index:      max(at.Index, 1),
		Term:       max(at.Term, 1),
		Membership: wire.Membership{Voters: g.Members.Voters},
		Epoch:      snapshotstream.Epoch(w.cluster.Epoch),
	}
	return byteio.Pipe(func(snapshot io.Writer) error { return archive.Encode(snapshot, state, body) }, use)
}

// spool returns an unlinked file in dir that has what write produces, ready to be read.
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

// repeatedBody reads what a repeatable State.Write produces. It goes back to the start by calling
// that again, and so needs no scratch space.
type repeatedBody struct {
	write   func(io.Writer) error
	pipe    *io.PipeReader // nil at the start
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

// stop waits for the end of the running call of write, if any.
func (b *repeatedBody) stop() {
	if b.pipe != nil {
		_ = b.pipe.Close() // it never fails
		b.writing.Wait()
		b.pipe = nil
	}
}
