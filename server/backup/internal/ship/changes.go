package ship

import (
	"slices"
	"sort"
	"time"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/records"
)

// EncodeChanges encodes commands as the content of the section that e describes. If there are any
// commands, it sets e.First and e.Last to the times of the first and the last. appliedPoints record
// when the local replica applied which commands.
//
// The times let a restore stop at a given moment. The time of a command is found in two steps:
//
//  1. timesOf takes the time that the leader wrote into the command when it proposed it. It takes
//     the time at which the local replica applied the command instead, if that is earlier or the
//     leader wrote no time.
//  2. The clocks of successive leaders differ, so the time can go backwards (fall) from one command
//     to the next. EncodeChanges smooths a small fall by repeating the previous time. For example,
//     the times 1000, 990 and 1010 are stored as 1000, 1000 and 1010.
//
// A fall of more than contents.OrdinarySkew (5 s) is kept, so that the extents show that a clock
// was wrong.
func EncodeChanges(
	e *records.Extent,
	commands []flotilla.Command,
	appliedPoints []progress.AppliedPoint,
) (content []byte) {
	times, previous := timesOf(commands, appliedPoints), records.Change{}
	for i, command := range commands {
		c := records.Change{Command: command, Time: times[i]}
		// Smooth a small fall. If the previous command carries no time from its leader, smooth a
		// large fall too. That command's time only says when the replica applied it, so the fall
		// does not prove that a clock was wrong.
		if _, timed := mvccwire.ReadTime(previous.Data); !timed || c.Time >= previous.Time-contents.OrdinarySkew {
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

// timesOf returns the time of each command. A command without a leader's time is dated no later
// than the next one. A replica that restarts applies its commands again much later, and smoothing
// would otherwise give that late time to all commands that follow.
func timesOf(commands []flotilla.Command, appliedPoints []progress.AppliedPoint) []int64 {
	now, times := time.Now().UnixMilli(), make([]int64, len(commands))
	for i, command := range slices.Backward(commands) {
		times[i] = timeOf(command, appliedPoints, now)
		if _, timed := mvccwire.ReadTime(command.Data); !timed && i+1 < len(times) {
			times[i] = min(times[i], times[i+1])
		}
	}
	return times
}

// tiesOfChanges returns the ties of a section of commands.
func tiesOfChanges(parent records.ParentHash, commands []flotilla.Command) records.Ties {
	return records.Ties{Parent: parent, Last: local.IDOf(local.LastOf(commands))}
}

// timeOf returns the time of a command: when its leader proposed it, or when the local replica
// applied it if that is earlier. The local time matters if the leader's clock was ahead, or if the
// leader did not know of the backup yet and gave the command no time.
func timeOf(c flotilla.Command, appliedPoints []progress.AppliedPoint, now int64) int64 {
	i := sort.Search(len(appliedPoints), func(i int) bool {
		return appliedPoints[i].Index >= c.Index
	})
	if i < len(appliedPoints) {
		now = appliedPoints[i].Last
	}
	if proposedAt, found := mvccwire.ReadTime(c.Data); found {
		return min(proposedAt, now)
	}
	return now
}
