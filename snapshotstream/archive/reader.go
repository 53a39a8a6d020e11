package archive

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// Reader reads an archive sequentially and rejects anything that a Writer would not have written.
// Errors are permanent. Trust the data only after Next has returned io.EOF. A Reader is not safe
// for concurrent use.
type Reader struct {
	in       io.Reader
	seen     *hashingWriter // all that was read from in
	manifest Manifest
	meta     snapshotstream.Header
	catalog  *catalog.View
	left     []wire.GroupID
	groups   int
	current  *Group // the group that Next returned last; nil for none
	sum      [32]byte
	err      error
}

// Group is one group's snapshot. Read returns its state, which is verified once Read has
// returned io.EOF.
type Group struct {
	snapshotstream.Header
	// Kind names the group's state machine.
	Kind string
	body *snapshotstream.Decoder
}

// Read implements io.Reader. Errors are those of a snapshotstream.Decoder.
func (g *Group) Read(p []byte) (int, error) { return g.body.Read(p) }

// NewReader reads the manifest and group 0's state. Errors: *snapshotstream.CorruptError,
// *snapshotstream.VersionError, or r's, wrapped.
func NewReader(r io.Reader) (*Reader, error) {
	seen := &hashingWriter{w: io.Discard, sum: sha256.New()}
	x := &Reader{in: io.TeeReader(bufio.NewReaderSize(r, bufferBytes), seen), seen: seen}
	var err error
	x.manifest, err = readHeader(x.in)
	if err != nil {
		return nil, err
	}

	g, err := x.begin(wire.MetadataGroup)
	if err != nil {
		return nil, err
	}

	at := x.seen.n
	x.meta = g.Header
	x.catalog, err = catalogOf(g.body)
	switch {
	case errors.Is(err, ErrGroup):
		return nil, corrupt("catalog", at, err)
	case err != nil:
		return nil, fmt.Errorf("group 0: %w", err)
	}
	x.left, x.groups = dataGroups(x.catalog), 1
	return x, nil
}

// Manifest says what was saved.
func (x *Reader) Manifest() Manifest { return x.manifest }

// Meta returns the header of group 0's snapshot.
func (x *Reader) Meta() snapshotstream.Header { return x.meta }

// Catalog is group 0's state: settings, topology, groups, routing.
func (x *Reader) Catalog() *catalog.View { return x.catalog }

// Bytes returns the number of bytes read so far.
func (x *Reader) Bytes() uint64 { return x.seen.n }

// Sum is the checksum of the whole, which tells archives apart; known once Next has
// returned io.EOF.
func (x *Reader) Sum() [32]byte { return x.sum }

// Next skips the rest of the current group and returns the next data group. It returns io.EOF once
// the whole archive is verified.
func (x *Reader) Next() (*Group, error) {
	if x.err == nil {
		x.current, x.err = x.next()
	}
	return x.current, x.err
}

func (x *Reader) next() (*Group, error) {
	if g := x.current; g != nil {
		if _, err := io.Copy(io.Discard, g); err != nil {
			return nil, fmt.Errorf("group %d: %w", g.Group, err)
		}
	}
	if len(x.left) == 0 {
		return nil, x.end()
	}
	g, err := x.begin(x.left[0])
	if err != nil {
		return nil, err
	}
	entry, _ := x.catalog.FindGroup(g.Group)
	g.Kind = entry.Kind
	x.left, x.groups = x.left[1:], x.groups+1
	return g, nil
}

// begin reads up to the body of group id's snapshot.
func (x *Reader) begin(id wire.GroupID) (*Group, error) {
	at := x.seen.n
	prefix := make([]byte, groupSize)
	if err := readFull(x.in, prefix, "group", at); err != nil {
		return nil, err
	}

	length, err := parseGroup(prefix, at)
	if err != nil {
		return nil, err
	}

	g := &Group{}
	g.body, err = snapshotstream.NewDecoder(io.LimitReader(x.in, int64(length)))
	if err != nil {
		return nil, fmt.Errorf("group %d: %w", id, err)
	}

	g.Header = g.body.Header()
	if g.Group != id || uint64(g.FileSize()) != length {
		return nil, corrupt("group", at, snapshotstream.ErrPlace)
	}
	return g, nil
}

// end verifies the trailer, and that no bytes follow it. It returns io.EOF on success, never nil.
func (x *Reader) end() error {
	at, sum := x.seen.n, [32]byte(x.seen.sum.Sum(nil))
	b := make([]byte, trailerSize)
	if err := readFull(x.in, b, "trailer", at); err != nil {
		return err
	}
	if want := appendTrailer(nil, x.groups, at, sum); !bytes.Equal(b, want) {
		why := snapshotstream.ErrPlace
		if bytes.Equal(b[:16], want[:16]) {
			why = snapshotstream.ErrWhole
		}
		return corrupt("trailer", at, why)
	}

	switch n, err := io.ReadFull(x.in, b[:1]); {
	case n > 0:
		return corrupt("end", at+trailerSize, snapshotstream.ErrTrailing)
	case err != io.EOF:
		return fmt.Errorf("read end of an archive: %w", err)
	}
	x.sum = sum
	return io.EOF
}

// Summary is what an archive holds, every byte of it checked.
type Summary struct {
	Manifest Manifest
	Catalog  *catalog.View
	// Groups are the snapshots in it, group 0 first.
	Groups []snapshotstream.Header
	Sum    [32]byte
	// Bytes is its length.
	Bytes uint64
}

// Inspect reads an archive to its end. Errors are those of a Reader.
func Inspect(r io.Reader) (Summary, error) {
	x, err := NewReader(r)
	if err != nil {
		return Summary{}, err
	}

	s := Summary{
		Manifest: x.Manifest(),
		Catalog:  x.Catalog(),
		Groups:   []snapshotstream.Header{x.Meta()},
	}
	for {
		g, err := x.Next()
		if errors.Is(err, io.EOF) {
			s.Sum, s.Bytes = x.Sum(), x.Bytes()
			return s, nil
		}
		if err != nil {
			return Summary{}, err
		}
		s.Groups = append(s.Groups, g.Header)
	}
}
