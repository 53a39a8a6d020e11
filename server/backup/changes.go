package backup

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"
	"time"

	"flotilla"
	"flotilla/mvcc/mvccwire"
)

// change is a command with its time (timeOf), in Unix milliseconds.
type change struct {
	flotilla.Command
	time int64
}

// leaderTime is c.time, unless that was raised above the time of its leader. Release 0.4 raised it
// however far the clock had fallen.
func (c change) leaderTime() int64 {
	if proposedAt, found := mvccwire.ReadTime(c.Data); found {
		return min(c.time, proposedAt)
	}
	return c.time
}

// appendChange appends c. Its index and time are written as the distance from those of the change
// before, or from 0.
func appendChange(b []byte, c, before change) []byte {
	b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(c.Index-before.Index)), uint64(c.Term))
	b = binary.AppendUvarint(binary.AppendVarint(b, c.time-before.time), uint64(len(c.Data)))
	return append(b, c.Data...)
}

// encodeChanges returns the content of a section with the commands, and gives e their times if
// there are any. It evens out the ordinary skew between leaders. A greater fall stays, so that the
// extents show it.
func encodeChanges(e *extent, commands []flotilla.Command, appliedPoints []appliedPoint) (content []byte) {
	now, before := time.Now().UnixMilli(), change{}
	for i, command := range commands {
		c := change{command, timeOf(command, appliedPoints, now)}
		if _, timed := mvccwire.ReadTime(before.Data); !timed || c.time >= before.time-ordinarySkew {
			c.time = max(c.time, before.time)
		}
		content = appendChange(content, c, before)
		before = c
		e.Last = c.time
		if i == 0 {
			e.First = c.time
		}
	}
	return content
}

var errChanges = errors.New("its commands cannot be read")

// readChanges calls use with each change in r. It may keep the data.
func readChanges(r io.Reader, use func(change) error) error {
	in := bufio.NewReader(r)
	for c := (change{}); ; {
		step, err := binary.ReadUvarint(in)
		if err == io.EOF {
			return nil
		}

		term, termErr := binary.ReadUvarint(in)
		later, timeErr := binary.ReadVarint(in)
		size, sizeErr := binary.ReadUvarint(in)
		if errors.Join(err, termErr, timeErr, sizeErr) != nil || size > flotilla.MaxKeyspaceCommand {
			return errChanges
		}

		c = change{
			flotilla.Command{
				Index: c.Index + flotilla.Index(step),
				Term:  flotilla.Term(term),
				Data:  make([]byte, size),
			},
			c.time + later,
		}
		if _, err := io.ReadFull(in, c.Data); err != nil {
			return errChanges
		}
		if err := use(c); err != nil {
			return err
		}
	}
}
