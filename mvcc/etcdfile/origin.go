package etcdfile

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"hash/crc32"
	"io"

	"flotilla/catalog"
	"flotilla/internal/format/record"
	"flotilla/raft/logstore/boltfile"
)

// An export names its tenant in a mark, which lies in the unused part of both of bbolt's meta pages
// (../FORMAT.md#the-mark-of-an-export). There etcd ignores it, and it can be read before the rest
// of the file has arrived.
//
// A bucket would not do. etcd keeps unknown buckets, so its later snapshots would name the tenant
// whatever had been written since. But bbolt writes a whole meta page at each commit, and both for
// each snapshot. So a database that etcd has written to has lost the mark.
const (
	markMagic = "FLTX\x01"
	// markOffset is where the mark begins in its page. bbolt uses the first 80 bytes.
	markOffset = 512
	// markedBytes is the size of the two meta pages of an export.
	markedBytes = 2 * boltfile.PageSize
	// peekBytes is enough for those pages also if the file is compressed.
	peekBytes = 2 * markedBytes
)

var originCodec = record.Codec{Limits: record.Limits{"copies": catalog.MaxCopySources}, SkipUnknown: true}

// Origin says whose keyspace a file was exported from. Its fields are those of catalog.Provenance.
// The zero Origin is that of a file which names no tenant.
type Origin struct {
	Tenant, Lineage uint64
	CopyOf          []uint64 `max:"copies"`
}

// OriginOf returns the Origin of data with the provenance p.
func OriginOf(p catalog.Provenance) Origin { return Origin{p.Tenant, p.Lineage, p.CopyOf} }

// Describe returns p with the tenant that o names. It returns p itself if o names none.
func (o Origin) Describe(p catalog.Provenance) catalog.Provenance {
	if o.Tenant != 0 {
		p.Tenant, p.Lineage, p.CopyOf = o.Tenant, o.Lineage, o.CopyOf
	}
	return p
}

// Mark writes o into start, which has at least the first two pages of a Database. The file's
// checksum must be computed afterwards. The zero Origin needs no mark.
func (o Origin) Mark(start []byte) {
	if o.Tenant == 0 {
		return
	}
	body := originCodec.Marshal(&o)
	mark := binary.BigEndian.AppendUint16([]byte(markMagic), uint16(len(body)))
	mark = append(mark, body...)
	mark = binary.BigEndian.AppendUint32(mark, crc32.ChecksumIEEE(mark))
	copy(start[markOffset:boltfile.PageSize], mark)
	copy(start[boltfile.PageSize+markOffset:markedBytes], mark)
}

// PeekOrigin reads the Origin of the snapshot in r, which may be compressed with gzip. It also
// returns a reader that yields all of r, even after a Fault. That error says that r does not begin
// like a snapshot.
func PeekOrigin(r io.Reader) (_ Origin, whole io.Reader, _ error) {
	var seen bytes.Buffer
	_, err := io.CopyN(&seen, r, peekBytes)
	if err == io.EOF {
		whole = &seen
	} else if err == nil {
		whole = io.MultiReader(&seen, r)
	} else {
		return Origin{}, nil, err
	}

	start := seen.Bytes()
	if bytes.HasPrefix(start, []byte(gzipMagic)) {
		start, err = unpackStart(start)
		if err != nil {
			return Origin{}, whole, faultf("the gzip file is damaged: %v", err)
		}
	}
	if _, err := boltfile.ReadMeta(bytes.NewReader(start), 0); err != nil {
		return Origin{}, whole, describeFormat(start)
	}
	return readMarks(start), whole, nil
}

// unpackStart returns up to markedBytes of what the beginning of a gzip file holds.
func unpackStart(packed []byte) ([]byte, error) {
	r, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return nil, err
	}
	start, err := io.ReadAll(io.LimitReader(r, markedBytes))
	if len(start) == markedBytes {
		return start, nil // It is no fault that the rest is cut off.
	}
	return start, err
}

// readMarks returns the zero Origin unless both meta pages in start have the same intact mark.
func readMarks(start []byte) Origin {
	if len(start) < markedBytes {
		return Origin{}
	}
	mark := start[markOffset:boltfile.PageSize]
	rest, found := bytes.CutPrefix(mark, []byte(markMagic))
	if !found || !bytes.Equal(mark, start[boltfile.PageSize+markOffset:markedBytes]) {
		return Origin{}
	}

	const lengthBytes = 2
	bodyAt := len(markMagic) + lengthBytes
	sumAt := bodyAt + int(binary.BigEndian.Uint16(rest))
	if sumAt+crc32.Size > len(mark) || binary.BigEndian.Uint32(mark[sumAt:]) != crc32.ChecksumIEEE(mark[:sumAt]) {
		return Origin{}
	}
	var o Origin
	if originCodec.Unmarshal(mark[bodyAt:sumAt], &o) != nil {
		return Origin{}
	}
	return o
}
