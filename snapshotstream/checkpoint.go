package snapshotstream

import (
	"encoding/binary"
	"fmt"
	"io"
)

const (
	checkpointMagic = 0x464c544d // "FLTM"
	checkpointSize  = 48
	// checkpointStride is the distance between the two slots of a checkpoint file. Each has a
	// sector of its own, so that a torn write harms only one.
	checkpointStride = 512
)

type checkpointState uint32

const (
	receiving checkpointState = 1
	// sealed means that the received file is complete, durable and verified. Only its rename
	// remains.
	sealed checkpointState = 2
)

// checkpoint records how much of a partly received snapshot is durable, so that a transfer can
// resume there. It is stored in a .mark file, and error texts call it a mark. The file has two
// slots that are written in turn, so one is always intact. Falling back to the older slot is safe:
// it only claims less.
type checkpoint struct {
	id     ID
	seq    uint64 // rises with each write, and selects the slot
	offset uint64 // the body is durable up to here
	state  checkpointState
}

// appendCheckpoint appends one slot, in big-endian order: magic (4 bytes), version (4), id (16),
// seq (8), offset (8), state (4) and checksum (4).
func appendCheckpoint(dst []byte, cp *checkpoint) []byte {
	start := len(dst)
	dst = binary.BigEndian.AppendUint32(dst, checkpointMagic)
	dst = binary.BigEndian.AppendUint32(dst, formatVersion)
	dst = append(dst, cp.id[:]...)
	dst = binary.BigEndian.AppendUint64(dst, cp.seq)
	dst = binary.BigEndian.AppendUint64(dst, cp.offset)
	dst = binary.BigEndian.AppendUint32(dst, uint32(cp.state))
	return AppendChecksum(dst, start)
}

// parseCheckpoint decodes one slot, and reports whether it is valid.
func parseCheckpoint(b []byte) (checkpoint, bool) {
	if len(b) != checkpointSize ||
		binary.BigEndian.Uint32(b) != checkpointMagic ||
		binary.BigEndian.Uint32(b[4:]) != formatVersion ||
		!Intact(b) {
		return checkpoint{}, false
	}
	cp := checkpoint{
		id:     ID(b[8:24]),
		seq:    binary.BigEndian.Uint64(b[24:]),
		offset: binary.BigEndian.Uint64(b[32:]),
		state:  checkpointState(binary.BigEndian.Uint32(b[40:])),
	}
	return cp, cp.state == receiving || cp.state == sealed
}

// writeCheckpoint puts cp into its slot and makes it durable.
func writeCheckpoint(f File, cp *checkpoint) error {
	if _, err := f.WriteAt(appendCheckpoint(nil, cp), int64(cp.seq%2)*checkpointStride); err != nil {
		return fmt.Errorf("write mark at byte %d: %w", cp.offset, err)
	}
	if err := f.Sync(); err != nil {
		return fmt.Errorf("sync mark at byte %d: %w", cp.offset, err)
	}
	return nil
}

// readCheckpoint returns the newest intact slot.
func readCheckpoint(f File) (checkpoint, bool, error) {
	var latest checkpoint
	found := false
	for slot := range int64(2) {
		b := make([]byte, checkpointSize)
		n, err := f.ReadAt(b, slot*checkpointStride)
		if err != nil && err != io.EOF {
			return checkpoint{}, false, err
		}
		if cp, ok := parseCheckpoint(b[:n]); ok && (!found || cp.seq > latest.seq) {
			latest, found = cp, true
		}
	}
	return latest, found, nil
}
