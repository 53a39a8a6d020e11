package backup

import (
	"bufio"
	"crypto/sha256"
	"encoding/binary"
	"io"

	"flotilla"
)

// parentHash identifies the history that a section continues. It is the hash of the last command in
// the entry that changes follow, or that a base ends with. That covers the command's index, term
// and time, so two histories have the same parent hash only before they part. It is zero if that
// entry has no command, if the log had lost it, or if version 0.3 wrote the section.
type parentHash [16]byte

// parentHashHeader begins a frame that decoders of zstd skip, and that has a parent hash. So
// version 0.3 reads a section with a parent hash as one without.
const parentHashHeader = "\x50\x2a\x4d\x18\x10\x00\x00\x00"

func parentHashOf(c flotilla.Command) parentHash {
	if c.Index == 0 {
		return parentHash{}
	}
	h := sha256.New()
	h.Write(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, uint64(c.Index)), uint64(c.Term)))
	h.Write(c.Data)
	return parentHash(h.Sum(nil))
}

// parentHashAt returns the parent hash of an entry in the local log.
func (s *Shipper) parentHashAt(g flotilla.GroupID, index flotilla.Index) parentHash {
	commands, _, _ := s.host.Group(g).Commands(max(index, 1)-1, index, 1)
	if len(commands) == 0 {
		return parentHash{}
	}
	return parentHashOf(commands[len(commands)-1])
}

// frame returns what a section with this parent hash begins with.
func (t parentHash) frame() []byte {
	if t == (parentHash{}) {
		return nil
	}
	return append([]byte(parentHashHeader), t[:]...)
}

// peekParentHash returns the parent hash at the beginning of a section, and leaves it there for the
// decoder to skip.
func peekParentHash(r *bufio.Reader) (t parentHash) {
	b, err := r.Peek(len(parentHashHeader) + len(t))
	if err == nil && string(b[:len(parentHashHeader)]) == parentHashHeader {
		return parentHash(b[len(parentHashHeader):])
	}
	return t
}

// sectionContent is the content of a section, as unseal passes it on.
type sectionContent struct {
	io.Reader
	parentHash parentHash
}

func parentHashIn(content io.Reader) parentHash {
	t, _ := content.(sectionContent)
	return t.parentHash
}
