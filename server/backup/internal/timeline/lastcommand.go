package timeline

import (
	"flotilla"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
)

// Two Raft logs that share an entry also share all earlier ones. So to learn whether a log contains
// everything that the backup stores of a group, it is enough to compare the backup's last command
// with the log's command at the same index.
//
// Three callers make that comparison. Each first tries shortcuts that need no read of the bucket.
// If the result is matchUnknown, each falls back on the times, and errs on its own safe side:
//
//	caller             question                          when in doubt
//	backupEnd.isHeldBy may a recovery use a survivor?    no: the backup counts as ahead
//	localEntry.judge   is there a fork?                  no: the timeline continues
//	judgeEntry         did the cluster lose writes?      unlikely: no new warning
//
// testdata/lastcommand.txt lists all their answers.

// commandMatch is the result of compareCommands.
type commandMatch int

const (
	matchUnknown commandMatch = iota
	matchSame
	matchDifferent
)

// loggedCommand identifies the last command of a log entry. It is zero for an empty entry. The
// term in id is 0 if it is not known.
type loggedCommand struct {
	hash records.ParentHash
	id   records.CommandID
}

func describeCommand(c flotilla.Command) loggedCommand {
	return loggedCommand{hash: records.ParentHashOf(c), id: local.IDOf(c)}
}

// compareCommands reports whether the last command of a piece is the command that a log holds at
// the same index.
func compareCommands(stored contents.StoredCommand, logged loggedCommand) commandMatch {
	if stored.Hash != (records.ParentHash{}) {
		if stored.Hash == logged.hash {
			return matchSame
		}
		return matchDifferent
	}

	// A node cannot read the hash in an encrypted piece, only the command's id.
	isTermKnown := logged.id.Term != 0
	switch {
	case stored.ID == records.CommandID{}:
		return matchUnknown
	case stored.ID.Index != logged.id.Index || stored.ID.Time != logged.id.Time:
		return matchDifferent
	case !isTermKnown:
		return matchUnknown
	case stored.ID.Term != logged.id.Term:
		return matchDifferent
	case stored.ID.Time == 0:
		// After a revert, another command can get the same index and term. Only the time tells the
		// two apart.
		return matchUnknown
	}
	return matchSame
}
