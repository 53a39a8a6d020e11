package snapshotstream

import (
	"crypto/sha256"
	"hash"
	"io"
)

// Decoder reads a snapshot and rejects anything that an Encoder would not have written. A snapshot
// consists of a header, the body, and a trailer with the checksum of the whole body. The body is
// divided into chunks, each after a prefix of ChunkLead bytes by which it is verified. A Decoder
// buffers one chunk and is not safe for concurrent use.
//
// Each chunk is verified before Read returns its bytes, but the checksum of the whole body comes
// last. Trust the data only after Read has returned io.EOF. After any other error, discard it.
type Decoder struct {
	r      io.Reader
	header Header
	record []byte // the current chunk with its prefix
	unread []byte // the part of its data that Read has not returned yet
	offset uint64 // where in the body the next chunk begins
	// sum is the checksum of the body so far.
	sum hash.Hash
	err error
}

// NewDecoder reads the snapshot's header from r. It returns a *CorruptError if the header is
// damaged, and a *VersionError if its version is not supported. An error of r is wrapped.
func NewDecoder(r io.Reader) (*Decoder, error) {
	h, err := readHeader(r)
	if err != nil {
		return nil, err
	}
	return &Decoder{r: r, header: h, sum: sha256.New()}, nil
}

// Header returns the snapshot's header.
func (d *Decoder) Header() Header { return d.header }

// Read reads the body. It returns io.EOF only after it has verified the body's checksum and the end
// of the input.
func (d *Decoder) Read(p []byte) (int, error) {
	if len(d.unread) == 0 && d.err == nil {
		d.err = d.next()
	}
	if len(d.unread) == 0 {
		return 0, d.err
	}
	n := copy(p, d.unread)
	d.unread = d.unread[n:]
	return n, nil
}

// next reads the next chunk. After the last one it checks the trailer and returns io.EOF.
func (d *Decoder) next() error {
	if d.offset == d.header.BodyLength {
		return d.end()
	}
	// n is the length of the chunk's data.
	n := d.header.ChunkAt(d.offset)
	if d.record == nil {
		d.record = make([]byte, ChunkLead+n) // the first chunk is the largest
	}

	record := d.record[:ChunkLead+n]
	if err := readFull(d.r, record[:ChunkLead], "chunk", d.offset); err != nil {
		return err
	}
	if err := checkPrefix(record, d.offset, n); err != nil {
		return err
	}
	if err := readFull(d.r, record[ChunkLead:], "chunk", d.offset); err != nil {
		return err
	}

	if err := checkChunk(record, d.offset); err != nil {
		return err
	}
	d.sum.Write(record[ChunkLead:])
	d.unread = record[ChunkLead:]
	d.offset = d.offset + uint64(n)
	return nil
}

// end verifies the trailer, and that no bytes follow it.
func (d *Decoder) end() error {
	b := make([]byte, TrailerSize)
	// at is the trailer's position in the file, for error messages.
	at := uint64(d.header.filePosition(d.header.BodyLength))
	if err := readFull(d.r, b, "trailer", at); err != nil {
		return err
	}

	sum, err := parseTrailer(b, &d.header)
	if err != nil {
		return err
	}
	if sum != [sha256.Size]byte(d.sum.Sum(nil)) {
		return corrupt("body", d.header.BodyLength, ErrWhole)
	}

	// Try to read one more byte. The input must end here.
	switch n, err := io.ReadFull(d.r, b[:1]); {
	case n > 0:
		return corrupt("end", at+TrailerSize, ErrTrailing)
	case err != io.EOF:
		return err
	}
	return io.EOF
}

// Verify reads a snapshot to its end and returns its header if every byte is right.
func Verify(r io.Reader) (Header, error) {
	d, err := NewDecoder(r)
	if err != nil {
		return Header{}, err
	}
	if _, err := io.Copy(io.Discard, d); err != nil {
		return Header{}, err
	}
	return d.header, nil
}
