package main

import (
	"fmt"
	"io"
)

// departure is a way in which our core differs on purpose from the reference, etcd's raft. It is an
// index into departures.
//
// This program, the harness, gives both implementations the same inputs, and compares their
// messages and states after each step. A difference fails the run, unless a departure explains it.
// The harness then counts that departure. Where the difference would make the two sides drift
// apart, it also steers the reference to do as our core does.
type departure int

// departureInfo describes a departure: its short name, what differs, and why the difference is
// safe.
type departureInfo struct{ id, what, why string }

var departures []departureInfo

func addDeparture(id, what, why string) departure {
	departures = append(departures, departureInfo{id, what, why})
	return departure(len(departures) - 1)
}

// The table of departures. Each has a name, says what differs, and says why that is safe. The
// descriptions use these words:
//
//   - "Ours" is our core, and "here: ..." says what the harness does to keep both sides comparable.
//   - "Advice" is the commit index that our election messages carry.
//   - An "order" is a MsgTimeoutNow, with which a leader tells a follower to campaign.
//   - A "promise" is a vote or an acknowledgement of entries, which may be sent only once it is
//     durable.
//   - A "change" is a change of the membership, and a "set" is several of them in one entry.
//   - A "round" is the exchange of heartbeats that confirms the leadership for reads.
//
// The limits on the bytes of one append, and of all unacknowledged appends to a follower, are not
// compared. Both sides run without them.
var (
	depCommitAdvice = addDeparture(
		"commit-advice",
		"our messages of elections carry a commit index and its term, and a log that holds that entry takes it (here: the reference is told)",
		"a log that holds that entry is equal up to it, whichever node says so; elections then free nodes that cannot campaign",
	)
	depLearnerForgets = addDeparture(
		"learner-forgets",
		"a node that is no voter forgets a silent leader at its election timeout; the reference keeps it (here: it is told to forget)",
		"a restart forgets the leader too",
	)
	depRemovedYields = addDeparture(
		"removed-yields",
		"a candidate that learns that it is no voter any more becomes follower; the reference keeps campaigning (here: it loses)",
		"not campaigning is always safe",
	)
	// "electable" below is Core.electable, which says whether a node may campaign. A candidate that
	// has enough votes checks it once more before it goes on.
	depCountAtChange = addDeparture(
		"count-at-change",
		"a change of the voters counts a candidate's votes again at once; the reference at the next answer (here: counts again)",
		"the votes are counted by the membership in effect, and electable is asked again",
	)
	// Both sides send the same promise, but at different steps, because they wait for different
	// writes to become durable. "To say" means to send a message, here and below.
	depHeldLonger = addDeparture(
		"held-longer", "one side says at an earlier step what the other holds until a later write is durable",
		"each promise waits for what it vouches for; the reference waits for its newest write, ours for the one that matters",
	)
	depAppliedLater = addDeparture(
		"applied-later",
		"after a change of term the reference regards entries as durable one write later, and applies them then",
		"applying later is always safe; what hangs on it (who may campaign) is asked for after the write",
	)
	depLostWithCrash = addDeparture(
		"lost-with-crash",
		"as held-longer, but the node crashed before the other side said it",
		"a message may be lost",
	)
	depVoteRequestHeld = addDeparture(
		"vote-request-held",
		"requests for votes wait until the term and the own vote are durable; the reference sends them at once (here: held, too)",
		"sending later is sending over a slower network",
	)
	depAckMerged = addDeparture("ack-merged", "one acknowledgement of ours stands for several of the reference's",
		"an acknowledgement of i says all that one of less says")
	depLatePromise = addDeparture(
		"late-promise",
		"the reference tells a promise of an earlier term after the term rose; ours is dropped",
		"its receiver ignores it, or it is lost",
	)
	// A "notice", here and in the next two departures, is a reply whose only purpose is to tell a
	// node with an outdated term the current one.
	depNoticeShape = addDeparture(
		"notice-shape",
		"an old leader is told the new term by an empty heartbeat reply; by an acknowledgement of 0 in the reference",
		"both only carry a term; ours means nothing to a leader of that very term",
	)
	depNoticeSwapped = addDeparture(
		"notice-swapped",
		"as notice-shape, but the harness has matched our notice with the reference's answer to a heartbeat, and is left with the other two",
		"as notice-shape; the round that ours answers is one of its receiver in that term, which is checked",
	)
	depNoticeToCandidate = addDeparture(
		"notice-to-candidate",
		"a request for a vote, or a snapshot, of an old term is answered with the new term; the reference is silent",
		"a stale candidate catches up sooner; a term learned late or early is safe",
	)
	depEqualTermPreVote = addDeparture(
		"equal-term-pre-vote", "a pre-vote for a term that is already reached is refused; the reference may grant it",
		"the election would fail: refusing tells the term at once",
	)
	depStalePreVote = addDeparture(
		"stale-pre-vote",
		"a granted pre-vote counts only for the term after ours; the reference counts one for its own term, too (here: not delivered to it)",
		"a pre-vote promises nothing, counting fewer is safe",
	)
	depPreCandidateYields = addDeparture(
		"pre-candidate-yields",
		"who votes for somebody while pre-candidate becomes follower; the reference stays pre-candidate (here: it loses the pre-election)",
		"giving up a pre-election is always safe",
	)
	depQuorumClock = addDeparture(
		"quorum-clock",
		"a leader that no majority answers steps down after one election timeout of silence; the reference at the next multiple (here: told to check twice)",
		"stepping down is always safe",
	)
	depOrderOfNobody = addDeparture(
		"order-of-nobody",
		"an order to campaign is obeyed only if it comes from the known leader; the reference obeys anybody of its term (here: not delivered to it)",
		"not campaigning is always safe",
	)
	depOrderRepeated = addDeparture(
		"order-repeated",
		"the reference repeats an order to campaign at each acknowledgement",
		"it may be lost or repeated anyway",
	)
	depTransferRefused = addDeparture(
		"transfer-refused",
		"a transfer is refused with a reason (in progress, unreachable, no voter), and one to oneself does nothing, where the reference replaces or ignores it (here: not asked)",
		"refusing is always safe",
	)
	depTransferDeclined = addDeparture(
		"transfer-declined",
		"a transfer ends when its target declines, cannot be reached or needs a snapshot; the reference's waits for the timeout (here: ended)",
		"ending a transfer is always safe",
	)
	depChangeRefused = addDeparture(
		"change-refused",
		"a change is refused with a reason where the reference appends an empty entry, or takes it (here: not asked)",
		"refusing is always safe",
	)
	depSimpleSet = addDeparture(
		"simple-set",
		"a set of changes that moves one voter at most takes effect at once; the reference enters a joint configuration for every set of two (here: given the changes one by one)",
		"majorities of voters that differ by one meet (thesis section 4.1); learners decide nothing",
	)
	depLeaveSooner = addDeparture(
		"leave-sooner",
		"a joint configuration is left as soon as a transfer of leadership is over, or an entry of the term is committed; the reference waits for the next entry to be applied (here: asked to leave)",
		"any moment is right once the joint configuration is in effect and an entry of the term is committed",
	)
	// A group can be unable to elect a leader if the only nodes that know of a committed membership
	// change may not campaign. Our election messages spread that commit index, and the reference's
	// do not.
	depStuckWithoutAdvice = addDeparture(
		"stuck-without-advice",
		"if only nodes that may not lead know that a change is committed, nobody is elected by the reference's messages any more; by ours somebody is (here: ours carry the rest)",
		"as commit-advice: it is what the advice is for",
	)
	depAppendBeyondCommit = addDeparture(
		"append-beyond-commit",
		"of an append that begins below the commit index, what lies beyond is taken; the reference takes nothing (here: it gets that part only)",
		"what is committed is in every later leader's log, so the rest follows it as the leader says",
	)
	depHeartbeatCommit = addDeparture(
		"heartbeat-commit",
		"a heartbeat's commit index counts only as far as the log has been compared with this leader's since it became ours (here: cut for the reference)",
		"a lower commit index is always safe; the leader tells it again with an append",
	)
	// This departure and the next three concern only when appends are sent, which Raft leaves to the
	// implementation ("taste"). What the appends contain is still checked.
	depEmptyAppend = addDeparture(
		"empty-append",
		"one side sends an append without entries that the other does not, for the commit index or to probe",
		"when to say what is known is taste; it says nothing but the log and commit index of the leader, which is checked",
	)
	depAppendAgain = addDeparture(
		"append-again",
		"one side sends entries again, or sooner after a loss, where the other probes or waits",
		"as empty-append; entries are checked against the leader's log",
	)
	depProbeUnreachable = addDeparture(
		"probe-unreachable",
		"a follower that has just become unreachable gets the entries of that step from one side only",
		"as empty-append",
	)
	depProbeLater = addDeparture(
		"probe-later",
		"one side starts replicating at another step or place than the other",
		"as empty-append",
	)
	depAppendCommit = addDeparture(
		"append-commit",
		"the same append with another commit index: of before or after the step",
		"each is a commit index of this leader, which is checked",
	)
	depFinalCommit = addDeparture(
		"final-commit",
		"a leader that is removed tells the others the commit index before it falls silent",
		"it is still leader of its term when it says it",
	)
	depRoundRepeated = addDeparture(
		"round-repeated",
		"heartbeats repeat the number of the latest read round; the reference's carry one only while a read waits",
		"an answer confirms leadership at the time of the heartbeat whether a read waits or not",
	)
	depRoundsBatched = addDeparture(
		"rounds-batched",
		"reads that waited for the first commit of a term share one round; the reference begins one for each",
		"one confirmation after all of them were asked is enough for each",
	)
	depReadNotLeader = addDeparture(
		"read-not-leader",
		"a forwarded read that meets no leader of its term is refused; the reference passes it on or drops it (here: dropped)",
		"the reader is told and asks again",
	)
	depReadRefusal = addDeparture("read-refusal", "a refusal of a read travels; the reference has none",
		"it carries a term and no index")
	depReadRefused = addDeparture(
		"read-refused",
		"a read ends with a reason after an election timeout or a change of role or leader; the reference may answer it later or never",
		"a refused read tells nothing",
	)
	depReadSoleVoter = addDeparture(
		"read-sole-voter",
		"a sole voter answers reads after an entry of its term is committed; the reference at once",
		"waiting is always safe",
	)
	depReadAtChange = addDeparture(
		"read-at-change",
		"a change of the voters may confirm reads at once; in the reference the next heartbeat reply does",
		"a majority of the voters in effect has answered",
	)
	depAskerCounts = addDeparture(
		"asker-counts",
		"the follower that asks counts towards the majority of its read; the reference waits for a round",
		"it had the leader's term after the read began, which is all that its answer to a round would show",
	)
	depReadCommits = addDeparture(
		"read-commits",
		"a follower commits up to a read index as far as its log was compared (here: the reference is told)",
		"a read index is a commit index of the leader",
	)
	depAnswerForgotten = addDeparture(
		"answer-forgotten",
		"a follower that is removed and added again must confirm a waiting read anew; the reference still counts its earlier answer",
		"our core only waits longer",
	)
	depReadOfRemoved = addDeparture(
		"read-of-removed",
		"the answer of a leader that is removed meanwhile counts while nobody else is known to lead; the reference drops answers of non-members",
		"the index was confirmed by a majority while it led",
	)
	depReadTwice = addDeparture(
		"read-twice",
		"a repeated forwarded read is answered once; by the reference each time",
		"the first answer stands",
	)
	depSnapshotAlone = addDeparture(
		"snapshot-alone",
		"one side sends a snapshot at another step: ours once per election timeout after a failure and not to a node that is silent, the reference at the next sign of life, it probes behind the snapshot as soon as the host says that it arrived, and sends one in the step that takes it out of office",
		"a snapshot that is not needed is answered with what is held; its index, term and membership are checked",
	)
	depSnapshotOfOthers = addDeparture(
		"snapshot-of-others",
		"a snapshot made before its receiver was a member is installed like any other; the reference ignores it (here: delivered to neither)",
		"the receiver becomes a member by the log that follows",
	)
	depSoleVoterClock = addDeparture(
		"sole-voter-clock",
		"a sole voter campaigns at its first tick after a restart; the reference waits for its timeout (here: clock set)",
		"an early election is always safe",
	)
	depElectionClock = addDeparture(
		"election-clock",
		"the election clock starts afresh with each change of role, at fewer occasions in the reference (here: clock set)",
		"clocks are for liveness; safety needs none",
	)
)

// tally counts departures.
type tally map[departure]int

// print writes the table with its counts.
func (t tally) print(w io.Writer, steps int) {
	for i := range departures {
		if n := t[departure(i)]; n > 0 {
			fmt.Fprintf(w, "%12d  %6.3f%%  %-22s %s\n",
				n, 100*float64(n)/float64(max(steps, 1)), departures[i].id, departures[i].what)
		}
	}
}

func (t tally) sum() (sum int) {
	for _, n := range t {
		sum += n
	}
	return sum
}
