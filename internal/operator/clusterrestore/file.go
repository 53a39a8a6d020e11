package clusterrestore

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/admin/saved"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/archive"
)

// archiveFile reads an archive, a file with the saved state of a cluster's groups, for a restore of
// that cluster.
//
// A restore can combine several sources: archives, data directories and backups in a bucket. Each
// source first describes what it has, as a saved.Cluster. The restore then makes a plan that
// chooses one source for each group, and reads only the chosen states.
//
// So the file is read twice. The first pass, in openFile, checks it and lists its groups. The
// second pass, in open, reads the states that the plan has chosen.
type archiveFile struct {
	file *os.File
	// secondPass is nil until that pass begins. The reader only moves forward, so groups must be
	// opened by rising id.
	secondPass *archive.Reader
}

// openFile checks the archive at path, and returns a description of what it holds for each group.
// The file stays open until the result's Close is called.
func openFile(ctx context.Context, path string) (*saved.Cluster, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}

	a := &archiveFile{file: f}
	summary, err := archive.Inspect(a.fromStart(ctx))
	if err != nil {
		_ = f.Close() // it was only read
		return nil, fmt.Errorf("%s: %w", path, err)
	}

	manifest := summary.Manifest
	c := &saved.Cluster{
		ID:      manifest.ClusterID,
		Name:    manifest.Cluster,
		Catalog: summary.Catalog,
		Epoch:   max(manifest.Epoch, summary.Catalog.Epoch),
		Groups:  map[wire.GroupID]*saved.Group{},
		Archive: true,
		Partial: strings.HasSuffix(manifest.Program, saved.PartialSuffix),
		Close:   func() { _ = f.Close() },
	}
	for _, h := range summary.Groups {
		// Lacks tells the operator which writes may be missing. The archive's "own source" is
		// whatever the archive was made from.
		g := &saved.Group{
			Index:     h.Index,
			Term:      h.Term,
			Committed: h.Index,
			From:      path,
			Lacks:     "writes after " + manifest.Saved.Format(time.RFC3339) + ", and what its own source lacked then",
		}
		// An archive that was assembled from data directories has term 1 for a group whose real
		// term is unknown. In a saved.Position an unknown term is 0.
		if h.Term == 1 {
			g.Term = 0
		}
		g.Open = func(ctx context.Context) (saved.State, error) { return a.open(ctx, h) }
		if c.Partial && isPlaceholder(c.Catalog, h) {
			g = &saved.Group{From: path, Fault: path + " was saved without it"}
		}
		c.Groups[h.Group], c.Epoch = g, max(c.Epoch, epoch.Epoch(h.Epoch))
	}

	if c.Partial {
		c.Notes = append(c.Notes, path+" is partial: it lacks the groups that had no leader or no replica when it was saved")
		// Live yields the groups in the archive's catalog. Until is not 0 for a keyspace that has
		// only a temporary name, because it is replacing another one or has been replaced. Such
		// keyspaces are skipped.
		for g := range c.Catalog.Live() {
			if !g.Stage().IsSetAside() {
				// A restore can combine several sources, and takes its catalog from a partial
				// archive only if no other source has one. That other catalog may be older and lack
				// this keyspace. NewName tells the restore the keyspace's name for that case.
				c.Groups[g.ID].NewName = g.Name
			}
		}
	}
	return c, nil
}

// isPlaceholder reports whether the group h of a partial archive only stands in for one that was
// not saved. A catalog must route the keys of kv somewhere, so the archive has an empty state for
// such a group, at the lowest index.
func isPlaceholder(v *catalog.View, h snapshotstream.Header) bool {
	isEmptyKV := h.Index == 1 && h.BodyLength == uint64(len(saved.EmptyKV))
	return isEmptyKV && slices.Contains(v.Routing.Shards[:], h.Group)
}

// open advances the reader of the second pass to the group that want describes, and returns its
// state. want is the group's header as the first pass has read it.
func (a *archiveFile) open(ctx context.Context, want snapshotstream.Header) (_ saved.State, err error) {
	if a.secondPass == nil {
		a.secondPass, err = archive.NewReader(a.fromStart(ctx))
	}
	var g *archive.Group
	for err == nil && (g == nil || g.Group < want.Group) {
		g, err = a.secondPass.Next()
	}
	if err != nil {
		return saved.State{}, fmt.Errorf("read %s again: %w", a.file.Name(), err)
	} else if g.Group != want.Group || g.Index != want.Index {
		return saved.State{}, fmt.Errorf("%s has changed while it was read", a.file.Name())
	}

	return saved.State{
		Index:     g.Index,
		Term:      g.Term,
		Committed: g.Index,
		Write: func(w io.Writer) error {
			_, err := io.Copy(w, g)
			return err
		},
	}, nil
}

// fromStart returns a new reader of the whole file. Its limit of 1<<62 bytes means no limit.
func (a *archiveFile) fromStart(ctx context.Context) io.Reader {
	return contextReader{ctx, io.NewSectionReader(a.file, 0, 1<<62)}
}

// contextReader is a reader that fails once ctx has ended.
type contextReader struct {
	ctx  context.Context
	from io.Reader
}

// Read implements io.Reader.
func (u contextReader) Read(p []byte) (int, error) {
	if err := context.Cause(u.ctx); err != nil {
		return 0, err
	}
	return u.from.Read(p)
}
