package backup

import (
	"slices"
	"time"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/backup/internal/records"
)

// encodeChanges encodes commands as the content of a section. e is the description of that section.
// If there are any commands, encodeChanges sets e.First and e.Last to the times of the first and
// the last. appliedPoints record when the local replica applied which commands.
//
// The times let a restore stop at a given moment. The time of a change is found in two steps:
//
//  1. timeOf takes the time that the leader wrote into the command when it proposed it. It takes
//     the time at which the local replica applied the command instead, if that is earlier or the
//     leader wrote no time. A command without a leader's time is no later than the next one.
//  2. The clocks of successive leaders differ, so the time can go backwards (fall) from one command
//     to the next. encodeChanges smooths a small fall by repeating the previous time. For example,
//     the times 1000, 990 and 1010 are stored as 1000, 1000 and 1010.
//
// A fall of more than ordinarySkew (5 s) is kept, so that the extents show that a clock was wrong.
func encodeChanges(e *records.Extent, commands []flotilla.Command, appliedPoints []appliedPoint) (content []byte) {
	times, previous := timesOf(commands, appliedPoints), records.Change{}
	for i, command := range commands {
		c := records.Change{Command: command, Time: times[i]}
		// Smooth a small fall. If the previous command had no time from its leader, smooth a large
		// fall too. That command's time only says when the replica applied it, so the fall does not
		// prove that a clock was wrong.
		if _, timed := mvccwire.ReadTime(previous.Data); !timed || c.Time >= previous.Time-ordinarySkew {
			c.Time = max(c.Time, previous.Time)
		}
		content = records.AppendChange(content, c, previous)
		previous = c
		e.Last = c.Time
		if i == 0 {
			e.First = c.Time
		}
	}
	return content
}

// timesOf takes the first step of encodeChanges. A replica that has restarted applies its commands
// again, long after their time. One without a leader's time would then drag those after it along.
func timesOf(commands []flotilla.Command, appliedPoints []appliedPoint) []int64 {
	now, times := time.Now().UnixMilli(), make([]int64, len(commands))
	for i, command := range slices.Backward(commands) {
		times[i] = timeOf(command, appliedPoints, now)
		if _, timed := mvccwire.ReadTime(command.Data); !timed && i+1 < len(times) {
			times[i] = min(times[i], times[i+1])
		}
	}
	return times
}
