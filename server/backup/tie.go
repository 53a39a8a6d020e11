package backup

import (
	"bufio"
	"crypto/sha256"
	"encoding/binary"
	"io"

	"flotilla"
)

// tie names the history that a section continues. It is the hash of the last command in the entry that changes follow, or that a base ends
// with. That covers the command's index, term and time, so two histories have the same tie only before they part. It is zero if that entry
// has no command, if the log had lost it, or if version 0.3 wrote the section.
type tie [16]byte

// tieHead begins a frame that decoders of zstd skip, and that has a tie. So version 0.3 reads a section with a tie as one without.
const tieHead = "\x50\x2a\x4d\x18\x10\x00\x00\x00"

func tieOf(c flotilla.Command) tie {
	if c.Index == 0 {
		return tie{}
	}
	h := sha256.New()
	h.Write(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, uint64(c.Index)), uint64(c.Term)))
	h.Write(c.Data)
	return tie(h.Sum(nil))
}

// tieAt returns the tie of an entry in the log here.
func (s *Shipper) tieAt(g flotilla.GroupID, index flotilla.Index) tie {
	commands, _, _ := s.host.Group(g).Commands(max(index, 1)-1, index, 1)
	if len(commands) == 0 {
		return tie{}
	}
	return tieOf(commands[len(commands)-1])
}

// frame returns what a section with this tie begins with.
func (t tie) frame() []byte {
	if t == (tie{}) {
		return nil
	}
	return append([]byte(tieHead), t[:]...)
}

// peekTie returns the tie at the beginning of a section, and leaves it there for the decoder to skip.
func peekTie(r *bufio.Reader) (t tie) {
	if b, err := r.Peek(len(tieHead) + len(t)); err == nil && string(b[:len(tieHead)]) == tieHead {
		return tie(b[len(tieHead):])
	}
	return t
}

// tied is the content of a section, as unseal passes it on.
type tied struct {
	io.Reader
	tie tie
}

func tieIn(content io.Reader) tie {
	t, _ := content.(tied)
	return t.tie
}
