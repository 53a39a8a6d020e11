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
	// An archive consists of these records; docs/internals/format.md has their bytes:
	//
	//   - a header with the Manifest, which error texts call the lead;
	//   - for each group, a record with the length of its snapshot, followed by the snapshot;
	//   - a trailer with the number of groups, and the length and SHA-256 of all bytes before it.
	headerMagic   = 0x464c5441 // "FLTA"
	formatVersion = 1
	// headerFixed is the size of the header's first fields: magic, version and length.
	headerFixed = 12

	groupMagic = 0x464c5447 // "FLTG"
	groupSize  = 16

	trailerMagic = 0x464c545a // "FLTZ"
	trailerSize  = 4 + 4 + 8 + 32 + 4
)

var errMagic = errors.New("not an archive")

// ErrManifest means that a field of a manifest is missing or out of range.
var ErrManifest = errors.New("manifest of an archive invalid")

func corrupt(what string, offset uint64, err error) error {
	return &snapshotstream.CorruptError{What: "archive's " + what, Offset: offset, Err: err}
}

// Manifest says which cluster was saved, when and by which program. Settings, topology, groups and
// routing are not here, but in group 0's state.
type Manifest struct {
	ClusterID wire.ClusterID
	Cluster   string
	// Epoch is the applied epoch of the node that served the backup.
	Epoch epoch.Epoch
	// Saved is when the backup began, by the clock of the saving program, in whole seconds and UTC.
	Saved time.Time
	// Program is the version of the program that saved it.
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

// appendHeader appends magic, version and length, of four bytes each, then the manifest, and last a
// checksum of four bytes. The length covers all of that.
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

// LeadBytes is how many bytes of a file's beginning the function Begins needs.
const LeadBytes = 4

// Begins reports whether a file that begins with lead is meant to be an archive.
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

func parseGroup(b []byte, at uint64) (length uint64, err error) {
	switch {
	case !snapshotstream.Intact(b):
		return 0, corrupt("group", at, snapshotstream.ErrChecksum)
	case binary.BigEndian.Uint32(b) != groupMagic:
		return 0, corrupt("group", at, snapshotstream.ErrPlace)
	}
	length = binary.BigEndian.Uint64(b[4:])
	// The length includes the snapshot's framing, for which twice the largest body is ample.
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

// readFull fills b. An early end of input counts as corruption. Other errors of r are only wrapped.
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
