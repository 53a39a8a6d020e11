package flotilla

import (
	"context"
	"iter"

	"flotilla/internal/host/feed"
)

// Cursor is a place in the change feed of one group: just after a committed entry of its log. Get
// one from Group.QueryAt or from a Change. It is valid at every node and across restarts, so a
// program may store it or give it to a client. Two cursors are equal if they name the same place.
//
// The zero Cursor is the very beginning of any group, before its first command.
type Cursor struct{ at feed.Cursor }

// Index returns the index of the entry after which c stands. It compares with Result.Index and
// Command.Index, but only within one group and only until a recovery.
func (c Cursor) Index() Index { return c.at.Index }

// String returns the text form of c, which is short and safe in a URL.
func (c Cursor) String() string { return c.at.String() }

// MarshalText returns the text form of c. It never fails.
func (c Cursor) MarshalText() ([]byte, error) { return []byte(c.String()), nil }

// UnmarshalText sets c from its text form. It refuses malformed or empty text, and then leaves c as
// it was.
func (c *Cursor) UnmarshalText(text []byte) error {
	at, err := feed.ParseCursor(string(text))
	if err == nil {
		c.at = at
	}
	return err
}

// Change is one committed entry of a group's log.
type Change struct {
	// Commands are the entry's commands, at least one, in the order in which Apply gets them. They
	// include those that the machine has refused, since only the machine knows what a command does.
	// Their Data is shared with other readers, and must not be changed.
	Commands []Command
	// Cursor is the place after the entry. Store it together with the effects of all the Commands.
	Cursor Cursor
}

// QueryAt is like QueryWait, and also says exactly where the answer stands: it reflects all
// commands up to the cursor, and none after it. So the answer and Changes from that cursor together
// give each command exactly once.
//
// The replica that answers applies no command during the query, even if its machine is a
// ConcurrentQuerier. So the query must not wait for a later command, and one that takes longer than
// two election timeouts makes the replica count as stuck, as a slow Query does.
//
// The codes CodeBadRequest and CodeConflict have the same further meanings as for Changes.
func (g *Group) QueryAt(ctx context.Context, request []byte) ([]byte, Cursor, error) {
	answer, at, err := g.impl().QueryAt(ctx, request)
	return answer, Cursor{at}, err
}

// Changes yields the committed commands after a cursor, in order, one Change for each entry that
// has any, and then waits for more. It never skips or repeats a command. It works at any node, and
// goes on by itself through elections, moves and failures, at any replica that has the entries.
// It does not wake a sleeping group, and a slow consumer delays no write and no other reader.
//
// Unless the consumer leaves the loop, the last thing that Changes yields is one of these errors:
//   - ErrCompacted: no replica has the entries after the cursor, or the cursor is from another
//     cluster, or from a history that a recovery or a restore has lost. Discard what you have
//     derived from the feed, and begin again with QueryAt. If only a replica that is down may have
//     the entries, Changes first waits for it for five election timeouts. The zero Cursor gets this
//     error unless a log reaches back to an empty state, which that of an imported or restored
//     group never does.
//   - CodeUnknownGroup: the group was deleted, or has never existed. Its last commands may not have
//     been yielded.
//   - CodeBadRequest: the cursor is of another group, such as an earlier one with the same name.
//     That error is also ErrCompacted, so the reader begins again. Group 0 and keyspaces are
//     refused with this code too.
//   - CodeConflict: all replicas are on nodes that have yet to be upgraded to 0.11.
//   - CodeStopped: this node has closed or failed.
//   - CodeTimeout: ctx has ended. errors.Is finds its cause.
//
// While the loop runs, this node's replica keeps the entries that it has yet to yield: up to
// 256 MiB of them, less on a node with over 16 groups, and none if the disk is low on space. After
// a reader has fallen too far behind, it keeps new entries in the same way for five minutes, so
// that there is time to load the state. Other nodes keep nothing for a reader.
func (g *Group) Changes(ctx context.Context, after Cursor) iter.Seq2[Change, error] {
	return func(yield func(Change, error) bool) {
		for change, err := range g.impl().Changes(ctx, after.at) {
			if !yield(Change{change.Commands, Cursor{change.Cursor}}, err) {
				return
			}
		}
	}
}
