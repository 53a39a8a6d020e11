package restore

import (
	"context"
	"errors"
	"io"
	"os"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/admin/saved"
	"flotilla/snapshotstream/archive"
)

// archiveStream is the saved.Stream of an archive. It reads the file only once, so the file may be
// a pipe.
type archiveStream struct{ *archive.Reader }

func readArchive(ctx context.Context, f *os.File, report func(done, total int64)) (archiveStream, error) {
	info, err := f.Stat()
	if err != nil {
		return archiveStream{}, err
	}
	r, err := archive.NewReader(&progressReader{ctx: ctx, r: f, total: info.Size(), report: report})
	return archiveStream{r}, err
}

// Epoch implements saved.Stream.
func (a archiveStream) Epoch() epoch.Epoch { return epoch.Epoch(a.Meta().Epoch) }

// Catalog implements saved.Stream.
func (a archiveStream) Catalog() (*catalog.View, saved.Position) {
	return a.Reader.Catalog(), saved.Position{Index: a.Meta().Index, Term: a.Meta().Term}
}

// Each implements saved.Stream.
func (a archiveStream) Each(_ string, write func(saved.Snapshot) error) error {
	for {
		g, err := a.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			err = write(saved.Snapshot{
				Group: g.Group,
				Index: g.Index,
				Term:  g.Term,
				Epoch: epoch.Epoch(g.Epoch),
				Body:  g,
			})
		}
		if err != nil {
			return err
		}
	}
}

// progressReader is a reader that reports progress and fails once ctx ends.
type progressReader struct {
	ctx         context.Context
	r           io.Reader
	done, total int64
	report      func(done, total int64)
}

// Read implements io.Reader.
func (f *progressReader) Read(p []byte) (int, error) {
	if f.ctx.Err() != nil {
		return 0, context.Cause(f.ctx)
	}
	n, err := f.r.Read(p)
	f.done += int64(n)
	if f.report != nil {
		f.report(f.done, f.total)
	}
	return n, err
}
