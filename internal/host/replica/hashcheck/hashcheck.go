// Package hashcheck has the replicas of a group compare a hash of their state at one index, to find
// a replica that differs. internal/host/replica/DESIGN.md#hash-checks gives the reasons.
//
// In a pass, a node checks all groups that it leads. For each group it runs a round, in which it
// sends these requests to all members, including itself:
//
//  1. ask: can you take part, and has anything changed since your last check? If nothing has, the
//     round ends without waking the group.
//  2. begin: hash your state at the next entry without commands. The leader then appends such an
//     entry, so that all members hash at the same index.
//  3. poll: is your hash ready? The leader repeats this until each member has its hash or has
//     stopped making progress. It then polls once more, so that no hash counts from a replica that
//     has gone out of service meanwhile.
//  4. end: here are all hashes.
//
// The leader only collects and distributes the hashes. Each member judges its own replica, and acts
// only if two rounds in a row give the same result. The leader repeats a round immediately if the
// hashes differ. A replica is outvoted if a majority has another hash. If a member cannot safely
// discard its outvoted replica, it keeps the replica in service, and only reports it.
//
// # Files
//
//	hashcheck.go   Checker, its interfaces and limits; the passes over all groups
//	messages.go    the requests and replies
//	round.go       the leader's side
//	session.go     a member's side
//	result.go      what a set of hashes says of one replica
//	checklog.go    remembering at which index each replica was checked
//	evidence.go    the files kept of a diverged replica; the marker that keeps it out of service
package hashcheck

import (
	"context"
	"io"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/internal/util/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/throttle"
	"flotilla/internal/util/ticks"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

const (
	// bytesPerSecond is the rate of hashing on a node that is not busy. It is the default rate of
	// snapshots.
	bytesPerSecond = 32 << 20
	// maxFirstPassDelay is the longest delay between the node's start and its first pass, so that a
	// node which restarts often still makes a pass.
	maxFirstPassDelay = 5 * time.Minute
	// After a check, passes skip a group for idleFactor times as long as its hashing took, so that
	// a large group takes a bounded share of a node's time.
	idleFactor = 10
	// callTimeoutElections is the timeout of a call, in election timeouts. It leaves a margin over
	// the one election timeout for which a member may hold a call before it answers.
	callTimeoutElections = 3
	// stallElections is how many election timeouts a leader waits for a member whose hashing makes
	// no progress, and a member waits for a leader that does not poll. It leaves time to call nine
	// members in turn.
	stallElections = 30
	// cleanUpInterval is how often the checkLog is written if it has changed, and kept evidence is
	// listed again.
	cleanUpInterval = 10 * time.Second
)

// workName names the work of this package in the report of a panic.
const workName = "the comparison of replicas"

// Replica is what a check needs to know of a replica on this node.
type Replica struct {
	// Checkable is set if the replica is in service, and its state machine supports being compared.
	Checkable bool
	// Leader is the group's leader as far as the replica knows, or NoNode.
	Leader wire.NodeID
	// Changed is the log index at which the replica's state last changed, or 0 if it never has.
	Changed wire.Index
	Applied wire.Index
	Members wire.Membership
}

// Sample is a request to a replica to write out its state at one index, for hashing.
// multiraft.Sample implements it. Done is closed when the writing has ended, and Result then
// returns the index and the format of that state. InService reports whether the sampled replica
// still serves, and Quarantine takes it out of service.
type Sample interface {
	Done() <-chan struct{}
	Result() (index wire.Index, format string, err error)
	InService() bool
	Quarantine(cause error)
}

// Node is what a Checker needs of the node that it runs on. Its methods are safe for concurrent
// use. Only those with a context may block.
type Node interface {
	peerrpc.Server
	peerrpc.Caller
	// Led returns the groups that this node leads.
	Led() []wire.GroupID
	// Replica returns this node's replica of a group, if it has one, and does not wake it.
	Replica(wire.GroupID) (Replica, bool)
	// Deleted reports whether a group is known to be deleted.
	Deleted(wire.GroupID) bool
	// Sample starts to write the state of g to w, as of the first entry without commands whose
	// index is greater than after.
	Sample(ctx context.Context, g wire.GroupID, after wire.Index, w io.Writer) (Sample, error)
	// Barrier commits an entry without commands in a group that this node leads.
	Barrier(context.Context, wire.GroupID) error
	// Alarm notifies a group's machine that the hashes of its replicas differ, and that none of
	// them can get a majority.
	Alarm(context.Context, wire.GroupID) error
	// Since identifies this node's replica of a group, by its catalog.Group.ReplicaSince. If the
	// replica is removed and made again, the new replica has another value.
	Since(wire.GroupID) wire.Index
	// DecidesWithout reports whether a group still has a majority without this node's replica,
	// counting only the voters in others.
	DecidesWithout(g wire.GroupID, others []wire.NodeID) bool
	// QuarantineDiverged takes the sampled replica out of service, to be rebuilt.
	QuarantineDiverged(s Sample, why error)
	// Busy reports whether the node has more urgent work, for which hashing slows down.
	Busy() bool
}

// Config configures a Checker. All fields but Guard are required.
type Config struct {
	Self wire.NodeID
	// Generation identifies the node's data directory.
	Generation wire.Generation
	// Dir is the data directory.
	Dir string
	// Interval is the time between two passes over the groups that this node leads. If it is not
	// positive, checks are off: the node neither leads rounds nor takes part in them.
	Interval        time.Duration
	ElectionTimeout time.Duration
	Node            Node
	Log             *slog.Logger
	// Guard catches and reports panics in the Checker's work.
	Guard *guard.Guard
}

// Stats are the counters of a Checker since its start, and what it has found.
type Stats struct {
	// Agreed, Outvoted, Disputed and Inconclusive count the rounds that have ended here, by their
	// result for this node's replica.
	Agreed, Outvoted, Disputed, Inconclusive uint64
	// Bytes is how much state was hashed.
	Bytes uint64
}

// Checker is one node's part in all checks. As the leader of a group it runs rounds, and as a
// member it hashes its own replica and judges it. Its methods are safe for concurrent use.
//
// A round has one of these results for a replica:
//   - agreed: the replica has the hash of a majority.
//   - outvoted: a majority has another hash. If the next round confirms that, the replica has
//     diverged. It is taken out of service and rebuilt, if that is safe.
//   - disputed: the hashes differ, and none has a majority. If none can get one even with the
//     members that did not take part, the result is called deadlocked.
//   - inconclusive: too few hashes can be compared.
//
// Two things survive a restart. checkLog records the last check of each replica. evidence holds the
// files of diverged replicas for later study, and the markers that keep those replicas out of
// service.
type Checker struct {
	cfg      Config
	pacer    *throttle.Pacer
	checkLog *checkLog
	evidence *evidence
	// results counts the rounds by their result, and bytes counts the hashed bytes.
	results [numResults]atomic.Uint64
	bytes   atomic.Uint64

	// slot is a semaphore that allows one session at a time to use this node's disk and processor.
	// A session is this node's part in one round.
	slot chan struct{}
	// newSessions passes a new session, which has taken the slot, to Run, which carries it out.
	newSessions chan *session
	latest      atomic.Pointer[session] // the latest session

	// skipUntil holds, for groups that are led here, the time until which passes skip them. Only
	// the goroutine of the passes uses it.
	skipUntil map[wire.GroupID]time.Time
	// laggards holds the nodes that made no progress in a round of this pass. They are left out
	// until the next pass, or each group would wait for them in turn. Only the goroutine of the
	// passes uses it.
	laggards map[wire.NodeID]bool

	mu sync.Mutex
	// unconfirmed has the replicas whose last round has found a difference, which the next round
	// must confirm.
	unconfirmed map[wire.GroupID]suspicion
}

// Open reads what earlier processes have stored: the checkLog and the evidence. It starts nothing.
func Open(cfg Config) (*Checker, error) {
	c := &Checker{
		cfg:         cfg,
		pacer:       throttle.New(bytesPerSecond, cfg.Node.Busy),
		slot:        make(chan struct{}, 1),
		newSessions: make(chan *session),
		skipUntil:   map[wire.GroupID]time.Time{},
		laggards:    map[wire.NodeID]bool{},
		unconfirmed: map[wire.GroupID]suspicion{},
	}
	var err error
	c.checkLog, err = openCheckLog(cfg.Dir, cfg.Generation)
	if err != nil {
		cfg.Log.Warn("the saved results of earlier hash checks cannot be used: all groups are checked again",
			"error", err)
	}

	c.evidence, err = openEvidence(cfg.Dir)
	if err == nil {
		service.Serve(cfg.Node, c.serve)
	}
	return c, err
}

// Run runs the passes, the sessions and the periodic clean-up until ctx ends.
func (c *Checker) Run(ctx context.Context) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	tasks.Go(func() {
		for ticks.Sleep(ctx, cleanUpInterval) == nil {
			c.cfg.Guard.Try(guard.NoGroup, workName, c.cleanUp)
		}
		c.cfg.Guard.Try(guard.NoGroup, workName, c.saveCheckLog)
	})
	if c.off() {
		return
	}

	tasks.Go(func() {
		// As a leader, make a pass over the groups at each interval.
		for sleep := min(c.cfg.Interval, maxFirstPassDelay); syncutil.Sleep(ctx, sleep) == nil; sleep = c.cfg.Interval {
			c.cfg.Guard.Try(guard.NoGroup, workName, func() { c.pass(ctx) })
		}
	})
	for {
		select {
		case s := <-c.newSessions:
			// As a member, carry out one session at a time, and then free the slot that it holds.
			c.cfg.Guard.Try(s.group, workName, func() { c.runSession(ctx, s) })
			<-c.slot
		case <-ctx.Done():
			return
		}
	}
}

// pass checks the groups that are led here, one after the other.
func (c *Checker) pass(ctx context.Context) {
	maps.DeleteFunc(c.skipUntil, func(_ wire.GroupID, until time.Time) bool {
		return time.Now().After(until)
	})
	clear(c.laggards)
	led := c.cfg.Node.Led()
	// Shuffle, so that a laggard is not left out of the same groups in every pass.
	rand.Shuffle(len(led), func(i, j int) { led[i], led[j] = led[j], led[i] })
	for _, g := range led {
		if _, skip := c.skipUntil[g]; !skip && ctx.Err() == nil {
			_ = c.cfg.Guard.RunUnlessSuspended(g, workName, func() error {
				c.check(ctx, g)
				return nil
			})
		}
	}
}

// cleanUp drops the unconfirmed differences of replicas that are out of service, and the markers
// that evidence keeps for deleted groups. It then writes the checkLog.
func (c *Checker) cleanUp() {
	guard.Locked(&c.mu, func() {
		maps.DeleteFunc(c.unconfirmed, func(_ wire.GroupID, d suspicion) bool {
			return !d.sample.InService()
		})
	})
	if err := c.evidence.cleanUp(c.cfg.Node.Deleted); err != nil {
		c.cfg.Log.Warn("the evidence of diverged replicas cannot be maintained", "error", err)
	}
	c.saveCheckLog()
}

func (c *Checker) saveCheckLog() {
	if err := c.checkLog.save(c.isHere); err != nil {
		// Debug is enough, because disk errors are reported elsewhere.
		c.cfg.Log.Debug("the results of hash checks cannot be saved", "error", err)
	}
}

func (c *Checker) isHere(g wire.GroupID) bool {
	_, here := c.cfg.Node.Replica(g)
	return here
}

func (c *Checker) off() bool { return c.cfg.Interval <= 0 }

// electionTimeouts returns the duration of n election timeouts.
func (c *Checker) electionTimeouts(n int) time.Duration {
	return time.Duration(n) * c.cfg.ElectionTimeout
}

// Stats returns the counters.
func (c *Checker) Stats() Stats {
	return Stats{
		Agreed:       c.results[agreed].Load(),
		Outvoted:     c.results[outvoted].Load(),
		Inconclusive: c.results[inconclusive].Load(),
		Disputed:     c.results[disputed].Load() + c.results[deadlocked].Load(),
		Bytes:        c.bytes.Load(),
	}
}

// Diverged returns the groups whose replica here has diverged and whose evidence is still kept,
// sorted. It reads no file.
func (c *Checker) Diverged() []wire.GroupID {
	return slices.Clone(c.evidence.listed.Load().groupsWithEvidence)
}

// KeptInService returns the groups whose replica on this node is outvoted but still in service,
// sorted. A group leaves this list with a check that agrees, or when the replica here is the only
// one left.
func (c *Checker) KeptInService() []wire.GroupID {
	return c.groupsWhere(func(n lastCheck) bool { return n.KeptInService })
}

// Disputed returns, sorted, the groups whose replicas differ without a majority, as far as this
// node knows. A dispute ends with a check that agrees, or when the replica here is the only one
// left. A node that takes no part in checks returns none.
func (c *Checker) Disputed() []wire.GroupID {
	return c.groupsWhere(func(n lastCheck) bool { return n.Disputed })
}

// groupsWhere returns the groups whose last check satisfies the predicate has. It leaves out those
// for which no later check could clear the result: all groups if checks are off, and groups with a
// single member.
func (c *Checker) groupsWhere(has func(lastCheck) bool) []wire.GroupID {
	return slices.DeleteFunc(c.checkLog.groups(has), func(g wire.GroupID) bool {
		r, _ := c.cfg.Node.Replica(g)
		return c.off() || len(r.Members.Members()) < 2
	})
}

// IsMarked reports whether the replica of g in the data directory has diverged. It must then stay
// out of service. since is the result of Node.Since, so that a mark does not apply to a later
// replica of g.
func (c *Checker) IsMarked(g wire.GroupID, since wire.Index) bool {
	return c.evidence.listed.Load().isMarked(g, since)
}

// ResetReplica must be called after a replica of g has been removed with its log, and before the
// next one is made.
func (c *Checker) ResetReplica(g wire.GroupID) error {
	c.checkLog.forget(g)
	return c.evidence.unmark(g)
}
