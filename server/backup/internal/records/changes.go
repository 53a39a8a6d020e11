package records

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"

	"flotilla/internal/format/mvccwire"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// Change is a command of a keyspace as the backup stores it, with a time in Unix milliseconds. A
// section of KindChanges is a sequence of changes. The node that uploads them smooths their times,
// so a time may be later than the one that the leader wrote into the command.
type Change struct {
	multiraft.Command
	Time int64
}

// LeaderTime returns the time that the leader gave the command, or c.Time if that is earlier or the
// leader gave none. This undoes the smoothing, which may have made c.Time later than the leader's
// time. The difference can be large in a backup of release 0.4, which smoothed even large falls.
func (c Change) LeaderTime() int64 {
	if proposedAt, found := mvccwire.ReadTime(c.Data); found {
		return min(c.Time, proposedAt)
	}
	return c.Time
}

// AppendChange appends the encoding of c to b: four varints (index, term, time and length of the
// data), and then the data. The index and the time are stored as differences from previous. For the
// first change of a section, previous is the zero change.
func AppendChange(b []byte, c, previous Change) []byte {
	b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(c.Index-previous.Index)), uint64(c.Term))
	b = binary.AppendUvarint(binary.AppendVarint(b, c.Time-previous.Time), uint64(len(c.Data)))
	return append(b, c.Data...)
}

var ErrChanges = errors.New("its commands cannot be read")

// ReadChanges calls use with each change in r. use may keep the change's data.
func ReadChanges(r io.Reader, use func(Change) error) error {
	in := bufio.NewReader(r)
	for c := (Change{}); ; {
		indexDelta, err := binary.ReadUvarint(in)
		if err == io.EOF {
			return nil
		}

		term, termErr := binary.ReadUvarint(in)
		timeDelta, timeErr := binary.ReadVarint(in)
		size, sizeErr := binary.ReadUvarint(in)
		if errors.Join(err, termErr, timeErr, sizeErr) != nil || size > multiraft.LargestCommand {
			return ErrChanges
		}

		c = Change{
			multiraft.Command{
				Index: c.Index + wire.Index(indexDelta),
				Term:  wire.Term(term),
				Data:  make([]byte, size),
			},
			c.Time + timeDelta,
		}
		if _, err := io.ReadFull(in, c.Data); err != nil {
			return ErrChanges
		}
		if err := use(c); err != nil {
			return err
		}
	}
}
