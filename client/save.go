package client

import (
	"bytes"
	"context"
	"io"

	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/archive"
)

// Saving is the progress of a Save.
type Saving struct {
	// Header describes the current snapshot, number Nth of Of. While the node is still writing it, only Header.Group is set. Of is
	// 1 until group 0 is saved.
	Header  snapshotstream.Header
	Nth, Of int
	// Done counts the bytes received; Total is an estimate.
	Done, Total int64
	// Saved says that the whole of the snapshot is in the file.
	Saved bool
}

// Save exports all groups into f and commits f. Each snapshot contains every write acknowledged before
// the call. If tell is not nil, the calling goroutine reports progress to it. Errors come from Export or from f; after one, the
// caller must abort f.
func (c *Client) Save(ctx context.Context, f *archive.File, tell func(Saving)) ([]snapshotstream.Header, error) {
	s := &saving{file: f, tell: tell, all: 1}
	cluster, fetch := c.clusterID(), newFetcher(c)
	defer fetch.close()
	for g, more := f.Next(); more; g, more = f.Next() {
		now := s.next()
		now.Header.Group = g
		s.say(now)
		if err := fetch.export(ctx, f.Catalog(), g, s.take); err != nil {
			return nil, err
		}
	}
	if err := c.stillIn(cluster); err != nil {
		return nil, certain("save", nil, err)
	}
	return s.groups, f.Commit()
}

// saving is a Save under way.
type saving struct {
	file   *archive.File
	tell   func(Saving)
	groups []snapshotstream.Header // already in the file
	all    int
	done   int64
}

// take streams the next group's snapshot into the file. The file discards an incomplete one.
func (s *saving) take(r io.Reader) error {
	var lead bytes.Buffer
	d, err := snapshotstream.NewDecoder(io.TeeReader(r, &lead)) // the header gives the size
	if err != nil {
		return err
	}
	now := s.next()
	now.Header = d.Header()
	size := now.Header.FileSize()
	now.Total = (s.done + size) * int64(now.Of) / int64(now.Nth) // assumes groups of similar size
	h, err := s.file.Add(&watched{r: io.MultiReader(&lead, r), moved: func(n int) {
		now.Done += int64(n)
		s.say(now)
	}})
	if err != nil {
		return err
	}
	s.groups, s.done = append(s.groups, h), s.done+size
	if h.Group == wire.MetadataGroup {
		for range s.file.Catalog().Live() {
			s.all++
		}
		s.all-- // group 0 was counted already
	}
	now.Done, now.Of, now.Saved = s.done, s.all, true
	s.say(now)
	return nil
}

func (s *saving) next() Saving { return Saving{Nth: len(s.groups) + 1, Of: s.all, Done: s.done} }

func (s *saving) say(now Saving) {
	if s.tell != nil {
		s.tell(now)
	}
}

// watched reports the size of each read from r.
type watched struct {
	r     io.Reader
	moved func(n int)
}

// Read implements io.Reader.
func (w *watched) Read(p []byte) (int, error) {
	n, err := w.r.Read(p)
	w.moved(n)
	return n, err
}
