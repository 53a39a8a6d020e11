package raft

import (
	"errors"
	"fmt"
	"math/rand/v2"

	"flotilla/internal/util/assert"
	"flotilla/raft/quorum"
	"flotilla/raft/wire"
)

// Core is the Raft algorithm of one replica: everything that Raft knows and decides for one group
// on one node. It has no clock and does no I/O. Its caller, the host, gives it messages, proposals
// and ticks, and collects a Ready with what to send, store and apply. doc.go describes that cycle.
// It also lists the invariants to which comments refer as I2, I16 and so on. "The thesis" is Diego
// Ongaro's dissertation on Raft.
//
// Each write to the disk that the core asks for has a token, which is a rising number. The host
// reports which token is durable, and a message that depends on a write is held back until then.
//
// A Core is not safe for concurrent use; successive calls may come from different goroutines.
type Core struct {
	cfg   settings
	group wire.GroupID
	self  wire.NodeID
	err   error // set once the log cannot be trusted, and never cleared
	rng   rand.PCG

	// State that must be on disk before peers are told of it (thesis figure 3.1).
	term wire.Term
	vote wire.NodeID
	log  raftLog

	// Time, counted in ticks. Three flags that are not times lie here too, next to the one-byte
	// expediteTicks, to save padding in the struct.
	ticks           uint64 // since New
	elapsed         int    // since a leader was heard or the last election began
	electionTimeout int    // random; chosen anew at each change of role
	asleep          bool   // the group is idle, and its time does not pass (sleep.go)
	unfit           bool   // this replica declines to lead (unfit.go)
	// transferElection says that no leader is known because the last leader is handing over its
	// leadership, and has told a follower to campaign (transfer.go).
	transferElection bool
	// expediteTicks counts down the ticks for which this replica hurries to elect a successor,
	// because it was told that its leader is lost (succession.go).
	expediteTicks uint8

	// State that is learned from peers and from the log.
	role Role
	// leaderKnowsSince says that a leader has shown that it knows of the change of membership by
	// which this replica joined (rebuilt.go).
	leaderKnowsSince bool
	leader           wire.NodeID
	// removalCount is how often the last leader has removed this node from the group during that
	// leader's term. A node that is removed and added again gets a new replica, while replies of
	// the old one may still be under way. To tell them apart, the leader puts the count into the
	// Context of its appends (progress.Follower.Life). This replica repeats it in its replies, and
	// the leader ignores replies with another count.
	removalCount uint64
	membership   wire.Membership
	commit       wire.Index
	// verified is the index up to which our log is known to equal that of the present
	// term's leader.
	verified wire.Index
	// offered is the highest index that the present leader, which may be this node, has offered
	// (offer.go).
	offered wire.Index

	// persist tracks the writes to the disk, and holds the messages that wait for them. apply
	// tracks which committed entries were handed out and applied. votes is used only by a
	// candidate, and lead only by a leader. install is for receiving a snapshot, and reads for
	// linearizable reads. rescue is for an election among the surviving replicas of a group that
	// has permanently lost its majority.
	persist persistence
	apply   applyTracker
	votes   election
	lead    leadership
	install install
	reads   reads
	rescue  *rescue // nil unless this replica campaigns or leads in a rescue (rescue.go)

	out           []wire.Message // messages that may leave immediately
	prevSoftState softState      // the softState that the last Ready reported
}

// softState is the role, term and leader that a Ready reports to the host when they change.
type softState struct {
	role   Role
	term   wire.Term
	leader wire.NodeID
}

// election is the state of a pre-candidate or candidate.
type election struct {
	tally quorum.Tally
	// ownVoteToken is the number of the write that makes a candidate's own vote durable, or 0 once
	// that write is done.
	ownVoteToken Token
}

// New returns a follower restored from cfg. It fails if cfg is invalid or the restored state
// contradicts itself (ErrInconsistent). The group must then not run on this node.
func New(cfg Config) (*Core, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	log, err := openLog(cfg.Log)
	if err != nil {
		return nil, fmt.Errorf("restore group %d on node %d: %w", cfg.Group, cfg.Self, err)
	}

	c := &Core{
		cfg:        cfg.settings(),
		group:      cfg.Group,
		self:       cfg.Self,
		log:        log,
		term:       cfg.HardState.Term,
		vote:       cfg.HardState.Vote,
		membership: cfg.Membership,
	}
	// Multiplying by a large odd constant spreads the group ids, so that each pair of group and
	// node gets its own sequence of random numbers.
	c.rng.Seed(cfg.Seed, uint64(cfg.Group)*0x9e3779b97f4a7c15+uint64(cfg.Self))
	if err := c.restore(cfg.HardState.Commit); err != nil {
		return nil, fmt.Errorf("restore group %d on node %d: %w", cfg.Group, cfg.Self, err)
	}
	return c, nil
}

// restore checks that the log, the stored commit index and the state machine's applied index fit
// together, and initializes the core from them as a follower.
func (c *Core) restore(storedCommit wire.Index) error {
	first, last := c.cfg.Log.Bounds()
	switch {
	case storedCommit > last, c.cfg.Applied > last, c.membership.Index > last:
		return fmt.Errorf("%w: last index %d is below commit %d, applied %d or membership %d: log entries are missing",
			ErrInconsistent, last, storedCommit, c.cfg.Applied, c.membership.Index)
	case c.cfg.Applied+1 < first:
		return fmt.Errorf("%w: log begins at %d, state machine ends at %d", ErrInconsistent, first, c.cfg.Applied)
	case c.log.lastTerm() > c.term:
		return fmt.Errorf("%w: last entry is of term %d, after term %d", ErrInconsistent, c.log.lastTerm(), c.term)
	}

	// Applied and compacted entries were committed, even if the stored commit index is lower.
	c.commit = max(storedCommit, c.cfg.Applied, c.membership.Index, first-1)
	c.verified = c.commit
	c.apply = applyTracker{handedOut: c.cfg.Applied, applied: c.cfg.Applied, lastAtStart: last}
	c.reads.nonce = c.rng.Uint64()
	if err := c.replayChanges(first); err != nil {
		return err
	}

	c.prevSoftState = softState{term: c.term}
	c.setRole(Follower, wire.NoNode)
	if c.soleVoter() {
		// a sole voter has no leader to wait for, so it campaigns at the first tick
		c.elapsed = c.electionTimeout
	}
	return nil
}

// Err returns the error that stopped the core, such as a failed read of the log, or nil. A stopped
// core does nothing, and the host must take the replica out of service (quarantine it).
func (c *Core) Err() error { return c.err }

// fail stops the core permanently.
func (c *Core) fail(err error) {
	if c.err != nil || err == nil {
		return
	}
	c.err = fmt.Errorf("group %d on node %d: %w", c.group, c.self, err)
	c.refuseReads(&wire.Error{Code: wire.CodeQuarantined, Group: c.group, Cause: c.err})
	c.out, c.persist.held = nil, nil
}

// Tick advances the core's time by one tick.
func (c *Core) Tick() {
	if c.err != nil {
		return
	}
	if c.asleep {
		c.freeBuffers()
		return
	}

	c.ticks++
	c.elapsed++
	c.log.shrink()
	c.persist.tick()
	c.expireReads()
	c.tickRescue()
	if c.role == Leader {
		c.tickLeader()
		return
	}

	c.tickExpedited()
	// Clear transferElection once an election timeout has passed without a new leader.
	c.transferElection = c.transferElection && c.elapsed < c.cfg.ElectionTicks
	// A replica that is unfit to lead delays its campaign, to let the others go first.
	if c.elapsed >= c.electionTimeout+c.campaignDelay() && c.electable() {
		c.campaign(byTimeout)
	}

	// A voter forgets a silent leader when it campaigns. A learner never campaigns, so it must
	// forget the leader here, or its reads would wait for that leader forever. With nil,
	// refuseReads fails them with the error that this replica is not the leader.
	if c.elapsed >= c.electionTimeout && c.leader != wire.NoNode && !c.membership.IsVoter(c.self) {
		c.leader = wire.NoNode
		c.refuseReads(nil)
	}
}

// becomeFollower makes the core a follower of term and leader. Going to a higher term forgets the
// vote (I16).
func (c *Core) becomeFollower(term wire.Term, leader wire.NodeID) {
	assert.That(term >= c.term, "I16: term falls")
	if term > c.term {
		c.setTermAndVote(term, wire.NoNode)
	}
	c.setRole(Follower, leader)
}

// setRole changes the role within the current term. It resets the timers, the tally of votes and
// the leader's state, and fails the pending reads.
func (c *Core) setRole(r Role, leader wire.NodeID) {
	c.role, c.leader = r, leader
	if r != Leader {
		c.rescue = nil
	}
	if leader != wire.NoNode {
		c.expediteTicks = 0
	}
	c.verified = c.commit
	c.reads.leaderCommit, c.offered = 0, 0
	c.asleep, c.transferElection = false, false
	c.refuseReads(nil)
	c.lead.end()
	c.votes.tally.Reset()
	c.votes.ownVoteToken = 0
	c.elapsed = 0
	c.electionTimeout = c.cfg.ElectionTicks + int(c.rng.Uint64()%uint64(c.cfg.ElectionTicks))
}

// soleVoter reports whether this node is the only one that votes.
func (c *Core) soleVoter() bool {
	voters := c.membership.AllVoters()
	return len(voters) == 1 && voters[0] == c.self
}

// send queues m for the node m.To, in the present term. The message leaves as soon as the term and
// the vote (the hard state) are on disk, which may be immediately (I2).
func (c *Core) send(m wire.Message) {
	m.Term = c.term
	c.sendAfter(m, c.persist.hardStateToken())
}

// sendAfter queues m, to leave once the write with the token need is durable. If need is 0, the
// message leaves immediately. sendAfter fills in From and Group.
func (c *Core) sendAfter(m wire.Message, need Token) {
	assert.That(m.To != c.self && m.To != wire.NoNode, "I17: message to nobody or to itself")
	m.Group, m.From = c.group, c.self
	if need > c.persist.done {
		c.persist.hold(m, need)
		return
	}
	c.out = appendMessage(c.out, m)
}

// appendMessage appends m to list. Consecutive acknowledgements to the same leader are merged
// into one.
func appendMessage(list []wire.Message, m wire.Message) []wire.Message {
	if n := len(list); n > 0 && extendsAck(&list[n-1], &m) {
		list[n-1].Index = max(list[n-1].Index, m.Index)
		return list
	}
	return append(list, m)
}

// extendsAck reports whether a and b are acknowledgements that can be merged into one.
func extendsAck(a, b *wire.Message) bool {
	return a.IsAck() && b.IsAck() && a.To == b.To && a.Term == b.Term && a.Context == b.Context
}

// isBenignReadError reports whether the log can still be trusted after a read returned err.
// Compacted and missing entries are expected.
func isBenignReadError(err error) bool {
	return err == nil || errors.Is(err, wire.ErrCompacted) || errors.Is(err, wire.ErrUnavailable)
}

// newMessage returns a message of type t for node n. The caller fills in the rest.
func newMessage(n wire.NodeID, t wire.MessageType) wire.Message {
	return wire.Message{To: n, Type: t}
}
