package snapshotstream

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"hash/crc32"
	"io"
	"slices"

	"flotilla/epoch"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

const (
	headerMagic = 0x464c5453 // "FLTS"
	// formatVersion is the version of the format, in files and in transfers.
	formatVersion = 1
	// headerFixed is the size in bytes of the fields before the membership, which is the only field
	// of variable length. AppendHeader shows the layout.
	headerFixed = 72
	// HeaderLead is the size of a header's first fields: magic, version and length.
	HeaderLead = 12
	// machineSize is the size in bytes of Header.MachineVersion.
	machineSize = 4
)

// formatWithMachine is the version of the format whose header has a MachineVersion.
var formatWithMachine = uint32(level.MinServing.Format("snapshot"))

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// AppendChecksum appends the CRC32C of dst[start:] to dst. Those bytes and their checksum together
// are called a record.
func AppendChecksum(dst []byte, start int) []byte {
	return binary.BigEndian.AppendUint32(dst, crc32.Checksum(dst[start:], castagnoli))
}

// Intact reports whether record ends with the checksum of its other bytes. record must be at least
// four bytes long.
func Intact(record []byte) bool {
	n := len(record) - crc32.Size
	return crc32.Checksum(record[:n], castagnoli) == binary.BigEndian.Uint32(record[n:])
}

// ID identifies a snapshot by its content. It is a hash of the body and of the header's other
// fields, except for the epoch and the machine version.
type ID [16]byte

// String returns 32 lower-case hex digits.
func (id ID) String() string { return hex.EncodeToString(id[:]) }

// Epoch is an alias of epoch.Epoch, for programs that use this name.
type Epoch = epoch.Epoch

// State identifies the group and the position in its log that a snapshot captures.
type State struct {
	Group wire.GroupID
	// Index is the last applied entry, and Term is that entry's term.
	Index wire.Index
	Term  wire.Term
	// Membership is the complete configuration in effect at Index, joint or not.
	Membership wire.Membership
	// Epoch is the epoch that the node which made the snapshot had applied. Two nodes may make the
	// same snapshot in different epochs, so the ID excludes it.
	Epoch epoch.Epoch
}

// Header describes a snapshot and precedes its body.
//
// The body is what the state machine wrote. It is cut into chunks of ChunkSize bytes. A snapshot's
// file consists of the header, the chunks, each after a prefix of ChunkLead bytes, and a trailer.
// An "offset" in the methods of Header counts only the bytes of the body.
type Header struct {
	ID ID
	State
	// BodyLength is the number of bytes that the state machine wrote.
	BodyLength uint64
	// ChunkSize is the length in bytes of every chunk but the last.
	ChunkSize uint32
	// MachineVersion is set only in an export. It is the version of the embedding program's state
	// machines that a reader must know. The ID excludes it.
	MachineVersion uint32
}

// Validate returns an ErrHeader that names the first invalid field, or nil.
func (h *Header) Validate() error {
	bad := func(what string) error { return fmt.Errorf("%w: %s", ErrHeader, what) }
	switch {
	case h.Group > wire.MaxNumber:
		return bad("group")
	case h.Index == 0 || h.Index > wire.MaxNumber:
		return bad("index")
	case h.Term == 0 || h.Term > wire.MaxNumber:
		return bad("term")
	case h.Membership.Index > h.Index:
		return bad("membership is newer than the state")
	case !h.Membership.WellFormed() || len(h.Membership.Voters) == 0:
		return bad("membership")
	case h.BodyLength > MaxBody:
		return bad("body length")
	case h.ChunkSize < MinChunk || h.ChunkSize > MaxChunk:
		return bad("chunk size")
	}
	return nil
}

// Snapshot returns the Raft core's description of the snapshot.
func (h *Header) Snapshot() wire.Snapshot {
	return wire.Snapshot{Index: h.Index, Term: h.Term, Membership: h.Membership}
}

// FileSize returns the size of the snapshot's file in bytes: header, chunks and trailer.
func (h *Header) FileSize() int64 { return h.filePosition(h.BodyLength) + TrailerSize }

// filePosition converts the body offset of a chunk to its position in the file. For the end of the
// body it returns the trailer's position.
func (h *Header) filePosition(offset uint64) int64 {
	size := uint64(h.ChunkSize)
	// Each chunk before offset adds its prefix. Round up, because the last chunk may be short.
	chunks := (offset + size - 1) / size
	return int64(uint64(h.size()) + chunks*ChunkLead + offset)
}

// size returns the length of the encoded header.
func (h *Header) size() int { return len(AppendHeader(nil, h)) }

// ChunkAt returns the length of the chunk that begins at offset.
func (h *Header) ChunkAt(offset uint64) int {
	return int(min(uint64(h.ChunkSize), h.BodyLength-offset))
}

// Boundary reports whether a chunk begins at offset, or the body ends there.
func (h *Header) Boundary(offset uint64) bool {
	return offset <= h.BodyLength && (offset%uint64(h.ChunkSize) == 0 || offset == h.BodyLength)
}

// idOf computes the ID from h and the checksum of the body.
func (h *Header) idOf(body [sha256.Size]byte) ID {
	b := append(make([]byte, 0, 256), "flotilla snapshot 1\x00"...)
	b = binary.BigEndian.AppendUint64(b, uint64(h.Group))
	b = binary.BigEndian.AppendUint64(b, uint64(h.Index))
	b = binary.BigEndian.AppendUint64(b, uint64(h.Term))
	b = binary.BigEndian.AppendUint64(b, h.BodyLength)
	b = binary.BigEndian.AppendUint32(b, h.ChunkSize)
	b = wire.AppendMembership(b, &h.Membership)
	sum := sha256.Sum256(append(b, body[:]...))
	return ID(sum[:len(ID{})])
}

// equal reports whether two headers are the same in all their fields.
func (h *Header) equal(o *Header) bool {
	return bytes.Equal(AppendHeader(nil, h), AppendHeader(nil, o))
}

// sameContent reports whether two headers differ in their epochs at most.
func (h *Header) sameContent(o *Header) bool {
	a, b := *h, *o
	a.Epoch = b.Epoch
	return a.equal(&b)
}

// AppendHeader appends the encoding of h. It starts a snapshot's file, and is also the payload of
// the message with which a node offers the snapshot to a peer. The fields are big-endian, at these
// offsets:
//
//	 0 magic      28 group    52 epoch          72 membership
//	 4 version    36 index    60 body length       checksum, in the last 4 bytes
//	 8 length     44 term     68 chunk size
//	12 ID
//
// A MachineVersion other than 0 stands between the membership and the checksum.
func AppendHeader(dst []byte, h *Header) []byte {
	format := uint32(formatVersion)
	if h.MachineVersion != 0 {
		format = formatWithMachine
	}
	start := len(dst)
	dst = slices.Grow(dst, 256)
	dst = binary.BigEndian.AppendUint32(dst, headerMagic)
	dst = binary.BigEndian.AppendUint32(dst, format)
	dst = binary.BigEndian.AppendUint32(dst, 0) // the length, filled in below
	dst = append(dst, h.ID[:]...)
	dst = binary.BigEndian.AppendUint64(dst, uint64(h.Group))
	dst = binary.BigEndian.AppendUint64(dst, uint64(h.Index))
	dst = binary.BigEndian.AppendUint64(dst, uint64(h.Term))
	dst = binary.BigEndian.AppendUint64(dst, uint64(h.Epoch))
	dst = binary.BigEndian.AppendUint64(dst, h.BodyLength)
	dst = binary.BigEndian.AppendUint32(dst, h.ChunkSize)
	dst = wire.AppendMembership(dst, &h.Membership)
	if h.MachineVersion != 0 {
		dst = binary.BigEndian.AppendUint32(dst, h.MachineVersion)
	}
	b := dst[start:]
	binary.BigEndian.PutUint32(b[8:], uint32(len(b)+crc32.Size))
	return AppendChecksum(dst, start)
}

// headerLength reads the header's length from its first HeaderLead bytes. Length and checksum are
// in the same place in every version of the format. So the checksum can be verified first, which
// tells a damaged header from one of a later version.
func headerLength(prefix []byte) (int, error) {
	if binary.BigEndian.Uint32(prefix) != headerMagic {
		return 0, corrupt("header", 0, errMagic)
	}
	n := binary.BigEndian.Uint32(prefix[8:])
	if n < HeaderLead+crc32.Size || n > MaxHeader {
		return 0, corrupt("header", 8, ErrLength)
	}
	return int(n), nil
}

// ParseHeader decodes a header. b must be exactly what AppendHeader wrote. Errors: *CorruptError,
// *VersionError.
func ParseHeader(b []byte) (Header, error) {
	if len(b) < HeaderLead {
		return Header{}, corrupt("header", uint64(len(b)), io.ErrUnexpectedEOF)
	}
	n, err := headerLength(b)
	switch {
	case err != nil:
		return Header{}, err
	case len(b) < n:
		return Header{}, corrupt("header", uint64(len(b)), io.ErrUnexpectedEOF)
	case len(b) > n:
		return Header{}, corrupt("header", uint64(n), ErrTrailing)
	case !Intact(b):
		return Header{}, corrupt("header", 0, ErrChecksum)
	}

	format := binary.BigEndian.Uint32(b[4:])
	membershipEnd := n - crc32.Size
	if format == formatWithMachine {
		membershipEnd -= machineSize
	} else if format != formatVersion {
		return Header{}, &VersionError{What: "snapshot", Version: format}
	}
	if membershipEnd < headerFixed {
		return Header{}, corrupt("header", 8, ErrLength)
	}
	return parseFields(b, membershipEnd)
}

// parseFields decodes a header whose length, checksum and version have been checked. AppendHeader
// lists the offsets.
func parseFields(b []byte, membershipEnd int) (Header, error) {
	h := Header{
		ID:         ID(b[12:28]),
		Group:      wire.GroupID(binary.BigEndian.Uint64(b[28:])),
		Index:      wire.Index(binary.BigEndian.Uint64(b[36:])),
		Term:       wire.Term(binary.BigEndian.Uint64(b[44:])),
		Epoch:      epoch.Epoch(binary.BigEndian.Uint64(b[52:])),
		BodyLength: binary.BigEndian.Uint64(b[60:]), ChunkSize: binary.BigEndian.Uint32(b[68:]),
	}
	if machine := b[membershipEnd : len(b)-crc32.Size]; len(machine) == machineSize {
		h.MachineVersion = binary.BigEndian.Uint32(machine)
	}
	r := wire.NewReader(b[headerFixed:membershipEnd])
	h.Membership = wire.ReadMembership(r)
	if err := r.Done(); err != nil {
		return Header{}, corrupt("header", headerFixed, err)
	}

	if err := h.Validate(); err != nil {
		return Header{}, corrupt("header", HeaderLead, err)
	}
	// Accept only the one encoding that AppendHeader produces.
	if !bytes.Equal(AppendHeader(nil, &h), b) {
		return Header{}, corrupt("header", headerFixed, ErrCanonical)
	}
	return h, nil
}

// readHeader reads a header of at most MaxHeader bytes from a stream.
func readHeader(r io.Reader) (Header, error) {
	b := make([]byte, HeaderLead, 256)
	if err := readFull(r, b, "header", 0); err != nil {
		return Header{}, err
	}
	n, err := headerLength(b)
	if err != nil {
		return Header{}, err
	}
	b = append(b, make([]byte, n-HeaderLead)...)
	if err := readFull(r, b[HeaderLead:], "header", HeaderLead); err != nil {
		return Header{}, err
	}
	return ParseHeader(b)
}

// readFull fills b. An early end of input counts as corruption. Other errors of r are only wrapped.
func readFull(r io.Reader, b []byte, what string, offset uint64) error {
	n, err := io.ReadFull(r, b)
	switch {
	case err == nil:
		return nil
	case err == io.EOF || err == io.ErrUnexpectedEOF:
		return corrupt(what, offset+uint64(n), io.ErrUnexpectedEOF)
	}
	return fmt.Errorf("read %s of a snapshot: %w", what, err)
}
