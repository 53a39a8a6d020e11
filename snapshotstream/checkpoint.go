package snapshotstream

import (
	"encoding/binary"
	"fmt"
	"io"
)

const (
	checkpointMagic = 0x464c544d // "FLTM"
	checkpointSize  = 48
	// checkpointStride keeps the two slots in sectors of their own, so that a torn write harms one
	// of them.
	checkpointStride = 512
)

type checkpointState uint32

const (
	receiving checkpointState = 1
	// sealed means that the part is complete, durable and verified. Only the rename remains.
	sealed checkpointState = 2
)

// checkpoint records how much of a partly received body is durable. Its .mark file has two slots
// that are written in turn, so one is always intact. Falling back to the older slot is safe: it
// only claims less.
type checkpoint struct {
	id     ID
	seq    uint64
	offset uint64
	state  checkpointState
}

func appendCheckpoint(dst []byte, m *checkpoint) []byte {
	start := len(dst)
	dst = binary.BigEndian.AppendUint32(dst, checkpointMagic)
	dst = binary.BigEndian.AppendUint32(dst, formatVersion)
	dst = append(dst, m.id[:]...)
	dst = binary.BigEndian.AppendUint64(dst, m.seq)
	dst = binary.BigEndian.AppendUint64(dst, m.offset)
	dst = binary.BigEndian.AppendUint32(dst, uint32(m.state))
	return AppendChecksum(dst, start)
}

func parseCheckpoint(b []byte) (checkpoint, bool) {
	if len(b) != checkpointSize ||
		binary.BigEndian.Uint32(b) != checkpointMagic ||
		binary.BigEndian.Uint32(b[4:]) != formatVersion ||
		!Intact(b) {
		return checkpoint{}, false
	}
	m := checkpoint{
		id:     ID(b[8:24]),
		seq:    binary.BigEndian.Uint64(b[24:]),
		offset: binary.BigEndian.Uint64(b[32:]),
		state:  checkpointState(binary.BigEndian.Uint32(b[40:])),
	}
	return m, m.state == receiving || m.state == sealed
}

// writeCheckpoint puts m into its slot and makes it durable.
func writeCheckpoint(f File, m *checkpoint) error {
	if _, err := f.WriteAt(appendCheckpoint(nil, m), int64(m.seq%2)*checkpointStride); err != nil {
		return fmt.Errorf("write mark at byte %d: %w", m.offset, err)
	}
	if err := f.Sync(); err != nil {
		return fmt.Errorf("sync mark at byte %d: %w", m.offset, err)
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
		if m, ok := parseCheckpoint(b[:n]); ok && (!found || m.seq > latest.seq) {
			latest, found = m, true
		}
	}
	return latest, found, nil
}
