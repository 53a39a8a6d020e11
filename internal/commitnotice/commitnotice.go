// Package commitnotice names the ways in which a follower can be told of commits. The Raft core, the loop and the machines of
// keyspaces share these names, which are no part of the public API.
//
// A commit notice is an append without entries that a leader sends only because its commit index has risen. Safety never depends on
// one, and the next append or heartbeat carries the same index.
package commitnotice

// Wish is what a follower asks of its leader. It travels in the hint term of each acknowledgement.
type Wish uint8

const (
	// Answered asks for notices that are answered like any other append. Releases up to 0.3 know no other way.
	Answered Wish = 0
	// Unanswered asks for notices that are marked, so that the follower can leave out its answer.
	Unanswered Wish = 1
	// None asks for no notices, because nobody at the follower waits for commits.
	None Wish = 2
)

// Wisher is a state machine that knows whether anybody waits for its next Apply. Any other machine always gets notices.
type Wisher interface {
	// CommitNotices is called by a worker, and must not block.
	CommitNotices() Wish
}
