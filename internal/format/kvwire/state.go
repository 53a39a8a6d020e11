package kvwire

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"math"

	"flotilla/raft/wire"
)

// maxHeadBytes is the size of the head of a state: an array of five numbers.
const maxHeadBytes = 5 + 5*9

// SavedState is the state of a group of kv, as a snapshot has it (internal/format/FORMAT.md, "kv
// state"). It lets a restore change the group's revision without a machine.
type SavedState struct {
	Revision Revision

	lastSession, sessions, items uint64
	// records are the encoded sessions and items, which follow the head.
	records []byte
}

// ReadState reads the state of a group whose machine may be that of kv. Nothing else records which
// machine a group has, so the state counts as kv's if all of it has kv's format. Otherwise s is
// nil. In both cases, whole reads the unchanged state from its beginning.
func ReadState(from io.Reader) (s *SavedState, whole io.Reader, _ error) {
	buffered := bufio.NewReader(from)
	head, err := buffered.Peek(maxHeadBytes)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, nil, err
	}

	s = &SavedState{}
	r := wire.NewReader(head)
	r.Array(5)
	version := r.Uint()
	s.Revision = Revision(r.UintMax(wire.MaxNumber))
	s.lastSession, s.sessions, s.items = r.Uint(), r.Uint(), r.Uint()
	if r.Err() != nil || version != 1 {
		// The state of another machine may be too large for the memory.
		return nil, buffered, nil
	}

	all, err := io.ReadAll(buffered)
	if err != nil {
		return nil, nil, err
	}
	s.records = all[r.Offset():]
	if !s.hasValidRecords() {
		s = nil
	}
	return s, bytes.NewReader(all), nil
}

// hasValidRecords reports whether s.records consists of the sessions and items that the head
// announces.
func (s *SavedState) hasValidRecords() bool {
	r := wire.NewReader(s.records)
	for i := uint64(0); i < s.sessions && r.Err() == nil; i++ {
		for range r.ArrayLen(math.MaxUint16) {
			r.Uint()
		}
	}
	for i := uint64(0); i < s.items && r.Err() == nil; i++ {
		r.Array(3)
		r.Bytes() // the key
		r.Bytes() // the value
		r.UintMax(uint64(s.Revision))
	}
	return r.Done() == nil
}

// Reader returns the encoded state, with the present value of s.Revision.
func (s *SavedState) Reader() io.Reader {
	head := wire.AppendArray(nil, 5)
	for _, n := range []uint64{1, uint64(s.Revision), s.lastSession, s.sessions, s.items} {
		head = wire.AppendUint(head, n)
	}
	return io.MultiReader(bytes.NewReader(head), bytes.NewReader(s.records))
}
