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

// change is a command of a keyspace as the backup stores it, with its time in Unix milliseconds. A
// section of kind kindChanges, which is one keyspace's part of an uploaded object, is a sequence of
// changes.
//
// The times let a restore stop at a given moment. A command's time is the one that its leader has
// written into it. If it has none, or the local replica has applied it earlier, the time of
// applying is used (timeOf). Leaders' clocks differ, so the time can fall from one command to the
// next. encodeChanges smooths a small fall by repeating the previous time.
type change struct {
	flotilla.Command
	time int64
}

// leaderTime returns the time that the leader gave the command, or c.time if that is earlier. This
// undoes the smoothing, which may have made c.time later than the leader's time. Release 0.4
// smoothed falls of any size.
func (c change) leaderTime() int64 {
	if proposedAt, found := mvccwire.ReadTime(c.Data); found {
		return min(c.time, proposedAt)
	}
	return c.time
}

// appendChange encodes c as four varints and the data: index, term, time and length. The index and
// the time are deltas from the change before. For the first change of a section, before is the
// zero change.
func appendChange(b []byte, c, before change) []byte {
	b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(c.Index-before.Index)), uint64(c.Term))
	b = binary.AppendUvarint(binary.AppendVarint(b, c.time-before.time), uint64(len(c.Data)))
	return append(b, c.Data...)
}

// encodeChanges returns the content of a section with the commands. If there are any, it sets
// e.First and e.Last to the times of the first and the last. e is the description of the section,
// and appliedPoints say when the local replica has applied which commands.
//
// Where the time falls by no more than ordinarySkew, encodeChanges repeats the previous time. It
// keeps a greater fall, so that readers can see from the sections' descriptions that a clock
// was wrong.
func encodeChanges(e *extent, commands []flotilla.Command, appliedPoints []appliedPoint) (content []byte) {
	now, before := time.Now().UnixMilli(), change{}
	for i, command := range commands {
		c := change{command, timeOf(command, appliedPoints, now)}
		// Smooth over a small fall. Do so for any fall if the previous command had no time from its
		// leader, since its time is then only when a replica applied it.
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

// readChanges calls use with each change in r. use may keep the change's data.
func readChanges(r io.Reader, use func(change) error) error {
	in := bufio.NewReader(r)
	for c := (change{}); ; {
		indexDelta, err := binary.ReadUvarint(in)
		if err == io.EOF {
			return nil
		}

		term, termErr := binary.ReadUvarint(in)
		timeDelta, timeErr := binary.ReadVarint(in)
		size, sizeErr := binary.ReadUvarint(in)
		if errors.Join(err, termErr, timeErr, sizeErr) != nil || size > flotilla.MaxKeyspaceCommand {
			return errChanges
		}

		c = change{
			flotilla.Command{
				Index: c.Index + flotilla.Index(indexDelta),
				Term:  flotilla.Term(term),
				Data:  make([]byte, size),
			},
			c.time + timeDelta,
		}
		if _, err := io.ReadFull(in, c.Data); err != nil {
			return errChanges
		}
		if err := use(c); err != nil {
			return err
		}
	}
}
