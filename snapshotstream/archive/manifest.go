package archive

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/format/record"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

const (
	// An archive is a file with a backup of a cluster: one snapshot for each group. It consists of
	// these records, whose bytes snapshotstream/FORMAT.md describes:
	//
	//   - a header with the Manifest, which error texts call the lead;
	//   - for each group, a record with the length of its snapshot, followed by the snapshot;
	//   - a trailer with the number of groups, and the length and SHA-256 of all bytes before it.
	//
	// Each record begins with a magic number of four bytes, and ends with a checksum of four bytes.
	headerMagic   = 0x464c5441 // "FLTA"
	formatVersion = 1
	// headerFixed is the size of the header's first fields: magic, version and length.
	headerFixed = 12

	groupMagic = 0x464c5447 // "FLTG"
	groupSize  = 16

	trailerMagic = 0x464c545a // "FLTZ"
	// The trailer's fields are the magic number, the number of groups, the length, the SHA-256 and
	// the checksum.
	trailerSize = 4 + 4 + 8 + 32 + 4
)

var errMagic = errors.New("not an archive")

// ErrManifest means that a field of a manifest is missing or out of range.
var ErrManifest = errors.New("manifest of an archive invalid")

func corrupt(what string, offset uint64, err error) error {
	return &snapshotstream.CorruptError{What: "archive's " + what, Offset: offset, Err: err}
}

// Manifest says which cluster was saved, when and by which program. The cluster's settings,
// topology, groups and routing are not in the manifest, but in the snapshot of group 0.
type Manifest struct {
	ClusterID wire.ClusterID
	Cluster   string
	// Epoch is the epoch that the node which served the backup had applied.
	Epoch epoch.Epoch
	// Saved is when the backup began, by the clock of the saving program, in whole seconds and UTC.
	Saved time.Time
	// Program is the version of the program that saved the archive.
	Program string
}

// Validate returns an ErrManifest that names the first invalid field, or nil.
func (m *Manifest) Validate() error {
	bad := func(what string) error { return fmt.Errorf("%w: %s", ErrManifest, what) }
	switch {
	case m.ClusterID == (wire.ClusterID{}):
		return bad("no cluster id")
	case m.Cluster == "" || len(m.Cluster) > maxName:
		return bad("name of the cluster")
	case m.Epoch > wire.MaxNumber:
		return bad("epoch")
	case m.Saved.Unix() < 0 || m.Saved.Nanosecond() != 0 || m.Saved.Location() != time.UTC:
		return bad("time")
	case len(m.Program) > maxProgram || !catalog.ValidVersion(m.Program):
		return bad("version of the program")
	}
	return nil
}

// manifestRecord is a Manifest as the header stores it.
type manifestRecord struct {
	ClusterID wire.ClusterID
	Cluster   string      `max:"name"`
	Epoch     epoch.Epoch `max:"number"`
	Saved     int64       // in seconds since 1970
	Program   string      `max:"program"`
}

var codec = record.Codec{Limits: record.Limits{"name": maxName, "program": maxProgram}}

// appendHeader appends the header to dst. It has the magic number, the version and the length, of
// four bytes each, then the manifest, and last a checksum of four bytes. The length is that of the
// whole header.
func appendHeader(dst []byte, m *Manifest) []byte {
	start := len(dst)
	dst = binary.BigEndian.AppendUint32(dst, headerMagic)
	dst = binary.BigEndian.AppendUint32(dst, formatVersion)
	dst = binary.BigEndian.AppendUint32(dst, 0) // the length, filled in below
	dst = codec.Append(dst, &manifestRecord{
		ClusterID: m.ClusterID,
		Cluster:   m.Cluster,
		Epoch:     m.Epoch,
		Saved:     m.Saved.Unix(),
		Program:   m.Program,
	})
	b := dst[start:]
	binary.BigEndian.PutUint32(b[8:], uint32(len(b)+4))
	return snapshotstream.AppendChecksum(dst, start)
}

// LeadBytes is how many of a file's first bytes the function Begins needs.
const LeadBytes = 4

// Begins reports whether lead, the first bytes of a file, has the magic number of an archive.
func Begins(lead []byte) bool {
	return len(lead) >= LeadBytes && binary.BigEndian.Uint32(lead) == headerMagic
}

// readHeader reads an archive header of at most maxHeader bytes. It accepts only the encoding that
// appendHeader writes.
func readHeader(r io.Reader) (Manifest, error) {
	b := make([]byte, headerFixed, 256)
	if err := readFull(r, b, "lead", 0); err != nil {
		return Manifest{}, err
	}

	n := binary.BigEndian.Uint32(b[8:])
	switch {
	case binary.BigEndian.Uint32(b) != headerMagic:
		return Manifest{}, corrupt("lead", 0, errMagic)
	case n < headerFixed+4 || n > maxHeader:
		return Manifest{}, corrupt("lead", 8, snapshotstream.ErrLength)
	}

	b = append(b, make([]byte, n-headerFixed)...)
	if err := readFull(r, b[headerFixed:], "lead", headerFixed); err != nil {
		return Manifest{}, err
	}

	switch {
	case !snapshotstream.Intact(b):
		return Manifest{}, corrupt("lead", 0, snapshotstream.ErrChecksum)
	case binary.BigEndian.Uint32(b[4:]) != formatVersion:
		return Manifest{}, &snapshotstream.VersionError{What: "archive", Version: binary.BigEndian.Uint32(b[4:])}
	}

	m, err := parseManifest(b[headerFixed : n-4])
	switch {
	case err != nil:
		return Manifest{}, corrupt("lead", headerFixed, err)
	case !bytes.Equal(appendHeader(nil, &m), b):
		return Manifest{}, corrupt("lead", headerFixed, snapshotstream.ErrCanonical)
	}
	return m, nil
}

func parseManifest(b []byte) (Manifest, error) {
	var r manifestRecord
	if err := codec.Unmarshal(b, &r); err != nil {
		return Manifest{}, err
	}
	m := Manifest{
		ClusterID: r.ClusterID,
		Cluster:   r.Cluster,
		Epoch:     r.Epoch,
		Saved:     time.Unix(r.Saved, 0).UTC(),
		Program:   r.Program,
	}
	return m, m.Validate()
}

// appendGroup appends the record that precedes a snapshot of length bytes.
func appendGroup(dst []byte, length uint64) []byte {
	start := len(dst)
	dst = binary.BigEndian.AppendUint32(dst, groupMagic)
	dst = binary.BigEndian.AppendUint64(dst, length)
	return snapshotstream.AppendChecksum(dst, start)
}

// parseGroup checks the record b that appendGroup has written, and returns the snapshot's length.
// at is the record's offset in the archive, for errors.
func parseGroup(b []byte, at uint64) (length uint64, err error) {
	switch {
	case !snapshotstream.Intact(b):
		return 0, corrupt("group", at, snapshotstream.ErrChecksum)
	case binary.BigEndian.Uint32(b) != groupMagic:
		return 0, corrupt("group", at, snapshotstream.ErrPlace)
	}
	length = binary.BigEndian.Uint64(b[4:])
	// A snapshot is its body plus headers and checksums. Twice the size of the largest body is an
	// ample bound for that.
	if length > 2*snapshotstream.MaxBody {
		return 0, corrupt("group", at+4, snapshotstream.ErrLength)
	}
	return length, nil
}

// appendTrailer appends the archive's last record. length and sum cover all bytes before it.
func appendTrailer(dst []byte, groups int, length uint64, sum [32]byte) []byte {
	start := len(dst)
	dst = binary.BigEndian.AppendUint32(dst, trailerMagic)
	dst = binary.BigEndian.AppendUint32(dst, uint32(groups))
	dst = append(binary.BigEndian.AppendUint64(dst, length), sum[:]...)
	return snapshotstream.AppendChecksum(dst, start)
}

// readFull fills b from r. An early end of input counts as corruption, and other errors of r are
// only wrapped. what names the record for the error, and offset is the position of b in the
// archive.
func readFull(r io.Reader, b []byte, what string, offset uint64) error {
	n, err := io.ReadFull(r, b)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return corrupt(what, offset+uint64(n), io.ErrUnexpectedEOF)
	}
	return fmt.Errorf("read %s of an archive: %w", what, err)
}
