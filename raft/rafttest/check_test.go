package rafttest

import (
	"errors"
	"strings"
	"testing"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// TestCheckersFindViolations shows each checker a history that breaks its invariant, and one beside
// it that does not. Only the last event of a bad history is wrong.
func TestCheckersFindViolations(t *testing.T) {
	all := history(start(1), start(2), start(3), start(4))
	without1 := wire.Membership{Voters: []wire.NodeID{2, 3}}
	demotedAsks := history(hasMembers(1, without1), sends(wire.Message{Type: wire.MsgVote, From: 1, To: 2, Term: 1}))
	fiveVoters := wire.Membership{Voters: []wire.NodeID{1, 2, 3, 4, 5}}
	// In oneOnDisk, 1 leads and has an entry on its disk. In changeOnTwo, 1 and 2 have a change
	// and an entry behind it.
	oneOnDisk := history(all, elected(1, 1), stored(1, entries(1, 1)))
	changeOnTwo := history(all, elected(1, 1))
	for _, n := range []wire.NodeID{1, 2} {
		changeOnTwo = history(changeOnTwo, stored(n, change(1, 1)), stored(n, entries(2, 1)))
	}
	changeCommitted := history(changeOnTwo, state(1, raft.Leader, 1, 1))
	cases := []struct {
		name      string
		checker   string
		good, bad []Event
		wantErr   string
	}{
		{
			"two leaders of a term", "I1 election safety",
			history(all, elected(1, 1), state(2, raft.Leader, 2, 0)),
			history(all, elected(1, 1), state(2, raft.Leader, 1, 0)), "term 1 has leader 2",
		},
		{
			"one leader of a term in two incarnations",
			"I1 election safety",
			history(all, elected(1, 1), crash(1), startAt(1, wire.HardState{Term: 1}), state(1, raft.Leader, 2, 0)),
			history(all, elected(1, 1), crash(1), startAt(1, wire.HardState{Term: 1}), state(1, raft.Leader, 1, 0)),
			"life 2",
		},
		{
			"leader with its own vote", "I1 election quorum",
			history(all, elected(1, 1)),
			history(all, durable(1, vote(1, 1)), state(1, raft.Leader, 1, 0)), "1 durable vote of",
		},
		{
			"leader with a learner's vote",
			"I1 election quorum",
			history(all, elected(1, 1)),
			history(all, durable(1, vote(1, 1)), durable(4, vote(1, 1)), state(1, raft.Leader, 1, 0)),
			"1 durable vote of",
		},
		{
			"leader with votes of an earlier term",
			"I1 election quorum",
			history(all, elected(1, 2)),
			history(all, durable(1, vote(1, 1)), durable(2, vote(1, 1)), state(1, raft.Leader, 2, 0)),
			"0 durable votes of",
		},
		{
			"leader with votes of the incoming half",
			"I1 election quorum",
			history(
				all,
				durable(1, vote(1, 1)),
				durable(2, vote(1, 1)),
				durable(4, vote(1, 1)),
				withMembers(joint, state(1, raft.Leader, 1, 0)),
			),
			history(
				all,
				durable(1, vote(1, 1)),
				durable(4, vote(1, 1)),
				withMembers(joint, state(1, raft.Leader, 1, 0)),
			),
			"outgoing [1 2 3]",
		},
		{
			"leader with votes of the outgoing half",
			"I1 election quorum",
			history(
				all,
				durable(1, vote(1, 1)),
				durable(4, vote(1, 1)),
				durable(3, vote(1, 1)),
				withMembers(joint, state(1, raft.Leader, 1, 0)),
			),
			history(
				all,
				durable(2, vote(1, 1)),
				durable(3, vote(1, 1)),
				withMembers(joint, state(1, raft.Leader, 1, 0)),
			),
			"2 durable votes of voters [1 4]",
		},
		{
			"leader without a committed entry",
			"I6 leader completeness",
			history(
				all,
				stored(1, entries(1, 1)),
				state(1, raft.Follower, 1, 1),
				stored(2, entries(1, 1)),
				state(2, raft.Leader, 2, 0),
			),
			history(all, stored(1, entries(1, 1)), state(1, raft.Follower, 1, 1), state(2, raft.Leader, 2, 0)),
			"without the committed entry 1",
		},
		{
			"leader without an entry committed before its term, and one of a term that came late",
			"I6 leader completeness",
			history(
				all,
				stored(1, entries(1, 3)),
				state(1, raft.Leader, 3, 1),
				state(2, raft.Leader, 2, 0),
				state(3, raft.Leader, 3, 0),
			),
			history(
				all,
				stored(1, entries(1, 3)),
				state(1, raft.Leader, 3, 1),
				state(2, raft.Leader, 2, 0),
				state(3, raft.Leader, 4, 0),
			),
			"3 leads term 4 without",
		},
		{
			"commit that a later leader lacks",
			"I6 leader completeness",
			history(
				all,
				writes(2, entries(1, 1)),
				state(2, raft.Leader, 2, 0),
				writes(1, entries(1, 1)),
				state(1, raft.Leader, 1, 1),
			),
			history(all, state(2, raft.Leader, 2, 0), writes(1, entries(1, 1)), state(1, raft.Leader, 1, 1)),
			"2 leads term 2 without",
		},
		{
			"same place, other data", "I4 log matching",
			history(all, writes(1, entries(1, 1)), writes(2, entries(1, 1))),
			history(all, writes(1, entries(1, 1)), writes(2, withOtherData(entries(1, 1)))), "differs between 1 and 2",
		},
		{
			"same place, other past",
			"I4 log matching",
			history(all, writes(1, entries(1, 1, 2)), writes(2, entries(1, 1)), writes(2, entries(2, 2))),
			history(all, writes(1, entries(1, 2, 2)), writes(2, entries(1, 1)), writes(2, entries(2, 2))),
			"follows term 2 on 1 and term 1 on 2",
		},
		{
			"append that misplaces an entry",
			"I4 log matching",
			history(all, writes(1, entries(1, 1)), sends(wire.Message{
				Type:    wire.MsgAppend,
				From:    1,
				Entries: entries(1, 1).Entries,
			})),
			history(all, writes(1, entries(1, 1)), sends(wire.Message{
				Type:    wire.MsgAppend,
				From:    1,
				Entries: withOtherData(entries(1, 1)).Entries,
			})),
			"differs",
		},
		{
			"term falls along a log", "I4 log matching",
			history(all, writes(1, entries(1, 1, 2))),
			history(all, writes(1, entries(1, 2, 1))), "after one of term 2",
		},
		{
			"another entry committed",
			"I6 state machine safety",
			history(
				all,
				writes(1, entries(1, 1)),
				state(1, raft.Follower, 1, 1),
				writes(2, entries(1, 1)),
				state(2, raft.Follower, 1, 1),
			),
			history(
				all,
				writes(1, entries(1, 1)),
				state(1, raft.Follower, 1, 1),
				writes(2, entries(1, 2)),
				state(2, raft.Follower, 2, 1),
			),
			"had committed term 1",
		},
		{
			"another entry applied",
			"I6 state machine safety",
			history(
				all,
				state(1, raft.Follower, 1, 0),
				writes(1, entries(1, 1)),
				state(1, raft.Follower, 1, 1),
				applies(1, 1, 1),
			),
			history(all, writes(1, entries(1, 1)), state(1, raft.Follower, 1, 1), applies(1, 1, 1),
				writes(2, entries(1, 1)), state(2, raft.Follower, 1, 1), applies(2, 1, 2)),
			"another one had applied term 1",
		},
		{
			"applied twice",
			"I6 state machine safety",
			history(
				all,
				writes(1, entries(1, 1, 1)),
				state(1, raft.Follower, 1, 2),
				applies(1, 1, 1),
				applies(1, 2, 1),
			),
			history(
				all,
				writes(1, entries(1, 1, 1)),
				state(1, raft.Follower, 1, 2),
				applies(1, 1, 1),
				applies(1, 1, 1),
			),
			"its next one is 2",
		},
		{
			"applied before committed", "I6 state machine safety",
			history(all, writes(1, entries(1, 1)), state(1, raft.Follower, 1, 1), applies(1, 1, 1)),
			history(all, writes(1, entries(1, 1)), applies(1, 1, 1)), "beyond its commit index 0",
		},
		{
			"commit beyond the log", "I6 state machine safety",
			history(all, writes(1, entries(1, 1)), state(1, raft.Follower, 1, 1)),
			history(all, state(1, raft.Follower, 1, 1)), "holds only 0 entries",
		},
		{
			"applied before it is on disk",
			"I7 durable apply",
			history(all, stored(1, entries(1, 1)), state(1, raft.Follower, 1, 1), applies(1, 1, 1)),
			history(all, writes(1, entries(1, 1)), state(1, raft.Follower, 1, 1), applies(1, 1, 1)),
			"its disk has term 0 there",
		},
		{
			"term goes back", "I16 term monotonic",
			history(all, state(1, raft.Follower, 2, 0), state(1, raft.Follower, 3, 0)),
			history(all, state(1, raft.Follower, 2, 0), state(1, raft.Follower, 1, 0)), "from term 2 back to 1",
		},
		{
			"term forgotten by a restart", "I16 term monotonic",
			history(all, durable(1, vote(5, 0)), crash(1), start(1), state(1, raft.Follower, 5, 0)),
			history(all, durable(1, vote(5, 0)), crash(1), start(1), state(1, raft.Follower, 1, 0)), "has 5 on disk",
		},
		{
			"commit goes back", "I5 commit monotonic",
			history(all, state(1, raft.Follower, 1, 2), state(1, raft.Follower, 1, 3)),
			history(all, state(1, raft.Follower, 1, 2), state(1, raft.Follower, 1, 1)), "from commit 2 back to 1",
		},
		{
			"commit forgotten by a restart",
			"I5 commit monotonic",
			history(
				all,
				durable(1, wire.LogUpdate{SetHardState: true, HardState: wire.HardState{Commit: 3}}),
				crash(1),
				startAt(1, wire.HardState{Commit: 3}),
			),
			history(
				all,
				durable(1, wire.LogUpdate{SetHardState: true, HardState: wire.HardState{Commit: 3}}),
				crash(1),
				start(1),
			),
			"has 3 on disk",
		},
		{
			"commit with one copy on disk",
			"I9 commit quorum",
			history(
				all,
				elected(1, 1),
				stored(1, entries(1, 1)),
				stored(2, entries(1, 1)),
				state(1, raft.Leader, 1, 1),
			),
			history(
				all,
				elected(1, 1),
				stored(1, entries(1, 1)),
				writes(2, entries(1, 1)),
				state(1, raft.Leader, 1, 1),
			),
			"on 1 disk of voters",
		},
		{
			"commit with a learner's copy",
			"I9 commit quorum",
			history(
				all,
				elected(1, 1),
				stored(1, entries(1, 1)),
				stored(2, entries(1, 1)),
				state(1, raft.Leader, 1, 1),
			),
			history(
				all,
				elected(1, 1),
				stored(1, entries(1, 1)),
				stored(4, entries(1, 1)),
				state(1, raft.Leader, 1, 1),
			),
			"on 1 disk of voters",
		},
		{
			"commit of the incoming half",
			"I9 commit quorum",
			history(
				all,
				elected(1, 1),
				stored(1, entries(1, 1)),
				stored(4, entries(1, 1)),
				stored(2, entries(1, 1)),
				withMembers(joint, state(1, raft.Leader, 1, 1)),
			),
			history(
				all,
				elected(1, 1),
				stored(1, entries(1, 1)),
				stored(4, entries(1, 1)),
				withMembers(joint, state(1, raft.Leader, 1, 1)),
			),
			"on 2 disks of voters [1 4] outgoing",
		},
		{
			"commit of an earlier term by counting",
			"I9 commit term",
			history(
				all,
				stored(1, entries(1, 1)),
				elected(1, 2),
				stored(1, entries(2, 2)),
				state(1, raft.Leader, 2, 2),
			),
			history(all, stored(1, entries(1, 1)), elected(1, 2), state(1, raft.Leader, 2, 1)),
			"entry 1 of term 1 by counting",
		},
		{
			"offer before the leader's sync", "I23 legal offer",
			history(oneOnDisk, offers(2, 1, 1)),
			history(all, elected(1, 1), writes(1, entries(1, 1)), offers(2, 1, 1)), "not on its disk",
		},
		{
			"offer of an entry that replaces one on the disk", "I23 legal offer",
			history(oneOnDisk, elected(1, 2), stored(1, entries(1, 2)), offers(2, 2, 1)),
			history(oneOnDisk, elected(1, 2), writes(1, entries(1, 2)), offers(2, 2, 1)), "not on its disk",
		},
		{
			"offer that covers an entry of an earlier term", "I23 legal offer",
			history(oneOnDisk, state(1, raft.Leader, 2, 1), stored(1, entries(2, 2)), offers(2, 2, 2)),
			history(oneOnDisk, state(1, raft.Leader, 2, 0), stored(1, entries(2, 2)), offers(2, 2, 2)),
			"entry 1 of term 1 in term 2",
		},
		{
			"offer behind a change", "I23 legal offer",
			history(changeCommitted, hasMembers(1, since(1, initial)), offers(2, 1, 2)),
			history(changeCommitted, offers(2, 1, 2)), "change 1 is not in effect",
		},
		{
			"offer to a learner", "I23 legal offer",
			history(oneOnDisk, offers(3, 1, 1)),
			history(oneOnDisk, offers(4, 1, 1)), "to 4, and the two are no quorum",
		},
		{
			"offer among five voters", "I23 legal offer",
			history(oneOnDisk, offers(2, 1, 1)),
			history(oneOnDisk, hasMembers(1, fiveVoters), offers(2, 1, 1)), "no quorum of voters [1 2 3 4 5]",
		},
		{
			"offer to the incoming half", "I23 legal offer",
			history(oneOnDisk, hasMembers(1, wire.Membership{Voters: joint.Voters}), offers(4, 1, 1)),
			history(oneOnDisk, hasMembers(1, joint), offers(4, 1, 1)), "no quorum of voters [1 4] outgoing",
		},
		{
			"follower commits what the leader is still writing", "I23 commit at a follower",
			history(oneOnDisk, stored(2, entries(1, 1)), state(2, raft.Follower, 1, 1)),
			history(all, writes(1, entries(1, 1)), stored(2, entries(1, 1)), state(2, raft.Follower, 1, 1)),
			"on 1 disk of voters",
		},
		{
			"follower commits what it is still writing", "I23 commit at a follower",
			history(oneOnDisk, state(1, raft.Leader, 1, 1), writes(2, entries(1, 1)), state(2, raft.Follower, 1, 1)),
			history(oneOnDisk, stored(3, entries(1, 1)), writes(2, entries(1, 1)), state(2, raft.Follower, 1, 1)),
			"not on its disk",
		},
		{
			"follower commits alone, under a leader that is not made up", "I23 commit at a follower",
			history(all, elected(1, 1), stored(2, entries(1, 1)), follows(2, 3, 1, 1)),
			history(all, elected(1, 1), stored(2, entries(1, 1)), follows(2, 1, 1, 1)), "on 1 disk of voters",
		},
		{
			"learner commits by its own disk", "I23 commit at a follower",
			history(oneOnDisk, stored(3, entries(1, 1)), state(3, raft.Follower, 1, 1)),
			history(oneOnDisk, stored(4, entries(1, 1)), state(4, raft.Follower, 1, 1)), "on 1 disk of voters",
		},
		{
			"follower commits an entry of an earlier term", "I23 commit at a follower",
			history(oneOnDisk, stored(2, entries(1, 1)), state(2, raft.Follower, 1, 1)),
			history(oneOnDisk, stored(2, entries(1, 1)), state(2, raft.Follower, 2, 1)), "of term 1, in term 2",
		},
		{
			"follower commits a change", "I23 commit at a follower",
			history(changeCommitted, state(2, raft.Follower, 1, 1)),
			history(changeOnTwo, state(2, raft.Follower, 1, 1)), "change 1 is in effect nowhere",
		},
		{
			"follower commits by its own outdated membership", "I23 commit at a follower",
			history(changeCommitted, hasMembers(1, since(1, initial)), state(2, raft.Follower, 1, 2)),
			history(changeCommitted, hasMembers(1, since(1, fiveVoters)), state(2, raft.Follower, 1, 2)),
			"on 2 disks of voters [1 2 3 4 5]",
		},
		{
			"read without what only a follower has committed", "I14 linearizable read",
			history(oneOnDisk, stored(2, entries(1, 1)), state(2, raft.Follower, 1, 1),
				readRequested(1, 7), readDone(1, 7, 1)),
			history(oneOnDisk, stored(2, entries(1, 1)), state(2, raft.Follower, 1, 1),
				readRequested(1, 7), readDone(1, 7, 0)),
			"1 was committed when it was asked",
		},
		{
			"read of what is only offered", "I14 linearizable read",
			history(oneOnDisk, offers(2, 1, 1), readRequested(1, 7), state(1, raft.Leader, 1, 1), readDone(1, 7, 1)),
			history(oneOnDisk, offers(2, 1, 1), readRequested(1, 7), readDone(1, 7, 1)), "only 0 is committed",
		},
		{
			"vote told before it is on disk", "I2 vote durability",
			history(all, durable(2, vote(1, 1)), voteReply(2, 1, 1)),
			history(all, writes(2, vote(1, 1)), voteReply(2, 1, 1)), "its disk says none",
		},
		{
			"vote asked before one's own is on disk", "I2 vote durability",
			history(all, durable(1, vote(1, 1)), sends(wire.Message{Type: wire.MsgVote, From: 1, To: 2, Term: 1})),
			history(all, sends(wire.Message{Type: wire.MsgVote, From: 1, To: 2, Term: 1})), "its disk says none",
		},
		{
			"two votes in a term", "I16 single vote",
			history(all, voteReply(2, 1, 1), crash(2), start(2), voteReply(2, 1, 1), voteReply(2, 3, 2)),
			history(all, voteReply(2, 1, 1), crash(2), start(2), voteReply(2, 3, 1)), "after it had voted for 1",
		},
		{
			"acknowledged before it is on disk",
			"I8 acknowledgement durability",
			history(all, elected(1, 1), writes(1, entries(1, 1)), stored(2, entries(1, 1)), ack(2, 1, 1, 1)),
			history(all, elected(1, 1), writes(1, entries(1, 1)), writes(2, entries(1, 1)), ack(2, 1, 1, 1)),
			"has 0 on disk",
		},
		{
			"acknowledged what the leader lacks",
			"I8 acknowledgement durability",
			history(all, stored(2, entries(1, 1, 1)), writes(1, entries(1, 1)), elected(1, 2), ack(2, 1, 2, 1)),
			history(all, stored(2, entries(1, 1, 1)), writes(1, entries(1, 1)), elected(1, 2), ack(2, 1, 2, 2)),
			"who has term 0 there",
		},
		{
			"stale read",
			"I14 linearizable read",
			history(all, writes(1, entries(1, 1)), readRequested(2, 7), state(1, raft.Leader, 1, 1), readDone(2, 7, 0)),
			history(all, writes(1, entries(1, 1)), state(1, raft.Leader, 1, 1), readRequested(2, 7), readDone(2, 7, 0)),
			"1 was committed when it was asked",
		},
		{
			"read answered twice", "I14 linearizable read",
			history(all, readRequested(2, 7), readDone(2, 7, 0)),
			history(all, readRequested(2, 7), readDone(2, 7, 0), readDone(2, 7, 0)), "nobody waits for",
		},
		{
			"read of what is not committed", "I14 linearizable read",
			history(all, readRequested(2, 7), readDone(2, 7, 0)),
			history(all, readRequested(2, 7), readDone(2, 7, 5)), "only 0 is committed",
		},
		{
			"read in a term that has ended", "I14 linearizable read",
			history(all, elected(1, 1), readRequested(1, 7), elected(2, 2), readDone(1, 7, 0)),
			history(all, elected(1, 1), elected(2, 2), readRequested(1, 7), readDone(1, 7, 0)), "term 2 had a leader",
		},
		{
			"campaign behind a committed change", "I13 changes applied before a campaign",
			history(all, writes(1, change(1, 1)), state(1, raft.PreCandidate, 1, 0)),
			history(all, writes(1, change(1, 1)), state(1, raft.PreCandidate, 1, 1)), "the committed change 1",
		},
		{
			"rebuilt replica votes in an old term", "I21 rebuilt replica",
			history(all, rebuiltInTerm2(3), voteReply(3, 1, 2)),
			history(all, rebuiltInTerm2(3), voteReply(3, 1, 1)), "a member since term 2",
		},
		{
			"rebuilt replica campaigns by the first membership", "I21 rebuilt replica",
			history(all, rebuiltInTerm2(3), withMembers(since(2, initial), state(3, raft.PreCandidate, 2, 0))),
			history(all, rebuiltInTerm2(3), state(3, raft.PreCandidate, 2, 0)), "is pre-candidate with",
		},
		{
			"rescue loses what a survivor knows", "I22 rescue keeps what survivors know",
			history(all, committed, Event{Kind: eventGiveUp, Node: 1}, Event{Kind: eventDiscard, Node: 3, Index: 1}),
			history(all, committed, Event{Kind: eventGiveUp, Node: 2}, Event{Kind: eventDiscard, Node: 3, Index: 1}),
			"1 knows that 2 is committed",
		},
		{
			"rescue without the vote of a learner", "I1 election quorum",
			history(all, rescueBy(1), durable(4, vote(9, 1)), elected(1, 9)),
			history(all, rescueBy(1), elected(1, 9)), "without the vote of 4",
		},
		{
			"learner campaigns", "I13 only voters campaign",
			history(all, sends(wire.Message{Type: wire.MsgPreVote, From: 1, To: 2, Term: 1})),
			history(all, sends(wire.Message{Type: wire.MsgPreVote, From: 4, To: 2, Term: 1})), "4 asks for a vote",
		},
		{
			"candidate is demoted while its requests wait for the disk", "I13 only voters campaign",
			history(all, state(1, raft.Candidate, 1, 0), state(1, raft.Follower, 1, 0), demotedAsks),
			history(all, state(1, raft.Candidate, 1, 0), demotedAsks), "1 asks for a vote",
		},
		{
			"learner campaigns and gives up", "I13 only voters campaign",
			history(all, state(1, raft.Candidate, 1, 0), state(1, raft.Follower, 1, 0), demotedAsks),
			history(all, withMembers(without1, state(1, raft.Candidate, 1, 0)), state(1, raft.Follower, 1, 0), demotedAsks),
			"1 asks for a vote",
		},
		{
			"two changes at once",
			"I12 one change at a time",
			history(
				all,
				elected(1, 1),
				writes(1, entries(1, 1)),
				state(1, raft.Leader, 1, 1),
				writes(1, change(2, 1)),
				state(1, raft.Leader, 1, 2),
				writes(1, change(3, 1)),
			),
			history(
				all,
				elected(1, 1),
				writes(1, entries(1, 1)),
				state(1, raft.Leader, 1, 1),
				writes(1, change(2, 1)),
				writes(1, change(3, 1)),
			),
			"while change 2 is not committed",
		},
		{
			"change before an entry of the term is committed",
			"I12 one change at a time",
			history(all, writes(1, entries(1, 1)), state(1, raft.Leader, 1, 1), writes(1, change(2, 1))),
			history(all, writes(1, entries(1, 1)), state(1, raft.Leader, 2, 1), writes(1, change(2, 2))),
			"before an entry of its term 2",
		},
		{
			"one index, two memberships",
			"I12 membership chain",
			history(
				all,
				hasMembers(1, since(2, joint)),
				hasMembers(2, since(2, joint)),
				crash(2),
				withMembers(since(2, joint), start(2)),
			),
			history(
				all,
				hasMembers(1, since(2, joint)),
				hasMembers(2, since(2, joint)),
				crash(2),
				withMembers(since(2, initial), start(2)),
			),
			"another one had",
		},
		{
			"two voters in one simple step", "I12 membership chain",
			history(
				all,
				hasMembers(1, since(2, joint)),
				hasMembers(1, since(3, wire.Membership{Voters: []wire.NodeID{1, 4}})),
			),
			history(all, hasMembers(1, since(2, wire.Membership{Voters: []wire.NodeID{1, 4}}))), "not all that decide",
		},
		{
			"change of a joint configuration",
			"I12 joint is left",
			history(all, elected(1, 1), hasMembers(1, since(2, joint)), writes(1, changes(3, 1, wire.ChangeSet{}))),
			history(
				all,
				elected(1, 1),
				hasMembers(1, since(2, joint)),
				writes(1, changes(3, 1, wire.OneChange(wire.ChangeRemove, 2))),
			),
			"appends 3@1 remove 2",
		},
		{
			"leave without a joint configuration", "I12 joint is left",
			history(all, elected(1, 1), writes(1, changes(3, 1, wire.OneChange(wire.ChangeRemove, 2)))),
			history(all, elected(1, 1), writes(1, changes(3, 1, wire.ChangeSet{}))), "appends 3@1 leave joint",
		},
		{
			"snapshot with another state",
			"I18 snapshot safety",
			history(all, committed, snapshot(1, EventSnapshot, 2, initial, sumOf(entries(1, 1, 1).Entries))),
			history(all, committed, snapshot(1, EventSnapshot, 2, initial, sumOf(entries(1, 1).Entries))),
			"another state",
		},
		{
			"snapshot with the membership of later",
			"I18 snapshot safety",
			history(
				all,
				committed,
				appliesChange(1, since2),
				snapshot(1, EventSnapshot, 2, since2, sumOf(entries(1, 1, 1).Entries)),
			),
			history(
				all,
				committed,
				appliesChange(1, since2),
				snapshot(1, EventSnapshot, 1, since2, sumOf(entries(1, 1).Entries)),
			),
			"in effect there",
		},
		{
			"snapshot taken over by another state",
			"I18 snapshot safety",
			history(
				all,
				committed,
				snapshot(2, EventInstall, 2, initial, 0),
				snapshot(2, EventInstalled, 2, initial, sumOf(entries(1, 1, 1).Entries)),
			),
			history(
				all,
				committed,
				snapshot(2, EventInstall, 2, initial, 0),
				snapshot(2, EventInstalled, 2, initial, 7),
			),
			"another state",
		},
		{
			"snapshot taken over backwards",
			"I18 snapshot safety",
			history(
				all,
				committed,
				applies(2, 1, 1),
				snapshot(2, EventInstalled, 2, initial, sumOf(entries(1, 1, 1).Entries)),
			),
			history(
				all,
				committed,
				applies(2, 1, 1),
				applies(2, 2, 1),
				snapshot(2, EventInstalled, 2, initial, sumOf(entries(1, 1, 1).Entries)),
			),
			"goes back from 2",
		},
		{
			"applied while a snapshot is taken over",
			"I18 snapshot safety",
			history(
				all,
				committed,
				snapshot(2, EventInstall, 2, initial, 0),
				snapshot(2, EventAbandoned, 2, initial, 0),
				applies(2, 1, 1),
			),
			history(all, committed, snapshot(2, EventInstall, 2, initial, 0), applies(2, 1, 1)),
			"applies entry 1 while",
		},
		{
			"campaign while a snapshot is taken over",
			"I18 snapshot safety",
			history(
				all,
				committed,
				snapshot(2, EventInstall, 2, initial, 0),
				crash(2),
				state(2, raft.PreCandidate, 1, 0),
			),
			history(all, committed, snapshot(2, EventInstall, 2, initial, 0), state(2, raft.PreCandidate, 1, 0)),
			"is pre-candidate while",
		},
		{
			"start with another state", "I18 snapshot safety",
			history(all, committed, crash(1), startFrom(1, 2, sumOf(entries(1, 1, 1).Entries))),
			history(all, committed, crash(1), startFrom(1, 2, 5)), "starts at 2 with another state",
		},
		{
			"speaks in its sleep", "I20 quiet sleep",
			history(all, sleeps(1), wakes(1), ack(1, 2, 1, 0)),
			history(all, sleeps(1), ack(1, 2, 1, 0)), "sleeps and goes on",
		},
		{
			"asleep with something uncommitted", "I20 quiet sleep",
			history(all, everywhere, elected(1, 1), state(1, raft.Leader, 1, 2), sleeps(1)),
			history(all, everywhere, elected(1, 1), state(1, raft.Leader, 1, 1), sleeps(1)), "with commit 1 of 2",
		},
		{
			"asleep although a learner lacks something", "I20 quiet sleep",
			history(all, everywhere, elected(1, 1), state(1, raft.Leader, 1, 2), sleeps(1)),
			history(
				all,
				stored(1, entries(1, 1, 1)),
				stored(2, entries(1, 1, 1)),
				stored(3, entries(1, 1, 1)),
				elected(1, 1),
				state(1, raft.Leader, 1, 2),
				sleeps(1),
			), "not on the disk of 4",
		},
	}
	tried := map[string]bool{}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			tried[c.checker] = true
			if at, err := firstViolation(fresh(t, c.checker), c.good); err != nil {
				t.Errorf("good history, event %d %q: %v", at, &c.good[at], err)
			}
			at, err := firstViolation(fresh(t, c.checker), c.bad)
			if err == nil || !strings.Contains(err.Error(), c.wantErr) || at != len(c.bad)-1 {
				t.Errorf("bad history: got %v at event %d, want %q at the last of %d", err, at, c.wantErr, len(c.bad))
			}
		})
	}

	for _, ch := range Checkers() {
		if !tried[ch.Name] {
			t.Errorf("no bad history for %q", ch.Name)
		}
	}
}

// fresh returns a new checker of that name.
func fresh(t *testing.T, name string) Checker {
	t.Helper()
	for _, c := range Checkers() {
		if c.Name == name {
			return c
		}
	}
	t.Fatalf("%q is not among Checkers()", name)
	return Checker{}
}

// firstViolation shows a history to a checker and returns the first violation and the event that
// caused it.
func firstViolation(c Checker, h []Event) (int, error) {
	m := NewModel()
	for i := range h {
		m.Observe(&h[i])
		if err := c.Observe(m, &h[i]); err != nil {
			return i, err
		}
	}
	return -1, nil
}

func TestViolationNamesItsChecker(t *testing.T) {
	cause := errors.New("two leaders")
	v := &Violation{Checker: "election safety", Err: cause}
	if got, want := v.Error(), "election safety broken: two leaders"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if !errors.Is(v, cause) {
		t.Error("the cause is lost")
	}
}
