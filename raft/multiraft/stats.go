package multiraft

import (
	"sync/atomic"
	"time"

	"flotilla/internal/util/latency"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// turnBounds are the upper bounds of the buckets in the histogram Stats.TurnTimes.
var turnBounds = [...]time.Duration{
	50 * time.Microsecond, 100 * time.Microsecond, 250 * time.Microsecond, 500 * time.Microsecond, time.Millisecond,
	2500 * time.Microsecond, 5 * time.Millisecond, 10 * time.Millisecond, 50 * time.Millisecond, 250 * time.Millisecond,
}

// numErrorCounters is the number of counters for errors. Each error code below it has its own
// counter, and higher codes share the last one.
const numErrorCounters = 32

// counters are the live values that Engine.Stats copies. The fields of Stats say what they mean.
// They are atomic, so counting takes no lock.
type counters struct {
	turns, turnNanos                     atomic.Uint64
	turnMax                              atomic.Int64
	turnTimes                            [len(turnBounds) + 1]atomic.Uint64
	sends, messagesOut, sendFailures     atomic.Uint64
	messagesIn, dropped, foreign         atomic.Uint64
	refusedHere, refusedByPeers          atomic.Uint64
	commits, commitTurns, commitEntries  atomic.Uint64
	commitNanos                          atomic.Uint64
	commitTimes                          latency.Histogram
	commandsApplied, applied             atomic.Uint64
	reads, readRetries, forwarded        atomic.Uint64
	earlyAnswers                         atomic.Uint64
	stepErrors, changeErrors, promotions atomic.Uint64
	quarantined, stalls                  atomic.Uint64
	errors                               [numErrorCounters]atomic.Uint64
	visits, sleeps, wakes, beacons       atomic.Uint64
	acquisitions, work                   atomic.Uint64
	snapshotsMade, snapshotsFailed       atomic.Uint64
	snapshotsSent, snapshotsInstalled    atomic.Uint64
	groups, led, withLeader              atomic.Int64
	asleep, pending                      atomic.Int64
}

// Stats has the engine's counters since its start, and some current values. The engine runs all
// Raft groups of a node on a few goroutines, the workers.
type Stats struct {
	// Turns counts the passes of the workers through their loop. TurnTime is their total duration,
	// and TurnMax the longest. TurnTimes is a histogram: element i counts the turns that took
	// longer than the previous bound and at most TurnBounds[i], and the last element counts
	// the rest.
	Turns             uint64
	TurnTime, TurnMax time.Duration
	TurnTimes         []uint64
	TurnBounds        []time.Duration
	// Visits counts how often a turn has ticked a group or worked on one. Sleeps and Wakes count
	// how often an idle replica has fallen asleep and woken up. Beacons counts the messages that
	// the node has sent to its peers in place of the heartbeats of sleeping replicas.
	Visits, Sleeps, Wakes, Beacons uint64
	// Sends counts the calls of Transport.Send other than for beacons, and MessagesOut the messages
	// that they carried. SendFailures counts how often they failed, at most once per
	// peer and turn. MessagesIn counts the messages received. Dropped counts those that were
	// discarded because a worker's inbox or the queue of writes to the log was full. Foreign counts
	// those whose sender or receiver did not match their connection.
	Sends, MessagesOut, SendFailures uint64
	MessagesIn, Dropped, Foreign     uint64
	// RefusedHere counts the messages that this node has refused because it does not serve their
	// group. RefusedByPeers counts such refusals that it has received.
	RefusedHere, RefusedByPeers uint64
	// Commits counts the commits of the log to disk. One commit makes the writes of several turns
	// durable: CommitTurns counts those turns, and CommitEntries their log entries. CommitTime is
	// the total duration of the commits, and CommitTimes a histogram of it.
	Commits, CommitTurns, CommitEntries uint64
	CommitTime                          time.Duration
	CommitTimes                         latency.Counts
	// UsualCommitTime estimates how long a commit takes at present, leaving out the slow ones. Once
	// there was a commit, it is at least 0.4 ms.
	UsualCommitTime time.Duration
	// CommandsApplied counts the commands that the state machines were given. Applied counts the
	// local proposals that succeeded, and Reads the queries that were answered. ReadRetries counts
	// the requests for a read index that were refused and made again. Forwarded counts the requests
	// that were sent on to other nodes.
	CommandsApplied, Applied, Reads, ReadRetries, Forwarded uint64
	// EarlyAnswers counts the forwarded commands that this node has answered from its own machine,
	// before the leader's reply.
	EarlyAnswers uint64
	// Work measures the requests of all groups but group 0. A large request counts as several. It
	// is the sum of all that Engine.TakeWork has returned.
	Work uint64
	// Errors counts the failed requests by code. StepErrors counts the messages that Raft cores
	// have refused, and ChangeErrors the changes of membership that they have refused. Promotions
	// counts the proposals to make a learner a voter. Stalls counts how often a worker found that
	// the disk hangs.
	Errors                   map[wire.Code]uint64
	StepErrors, ChangeErrors uint64
	Promotions, Stalls       uint64
	// Acquisitions counts how often this node became leader of group 0 and asked for a new epoch.
	Acquisitions uint64
	// These count the snapshots that this node has made, failed to make, sent completely, and
	// installed.
	SnapshotsMade, SnapshotsFailed, SnapshotsSent, SnapshotsInstalled uint64
	// Groups counts the replicas here. Led counts the leaders among them, Quarantined those out of
	// service, and Pending those with waiting requests. WaitingBytes is the size of all waiting
	// requests.
	Groups, Led, Quarantined, Pending int
	WaitingBytes                      int64
	// Leaderless counts the replicas in service that know no leader, Asleep those that sleep.
	Leaderless, Asleep int
	// Up is true from Start to Close, unless the log has failed permanently.
	Up bool
}

// turn counts a turn of length d.
func (c *counters) turn(d time.Duration) {
	c.turns.Add(1)
	c.turnNanos.Add(uint64(d))
	syncutil.StoreMax(&c.turnMax, int64(d))
	i := 0
	for i < len(turnBounds) && d > turnBounds[i] {
		i++
	}
	c.turnTimes[i].Add(1)
}

// commit counts one commit of the log, which took d and made the writes of these turns durable.
func (c *counters) commit(turns []logTurn, d time.Duration) {
	c.commits.Add(1)
	c.commitTimes.Observe(d)
	c.commitNanos.Add(uint64(d))
	c.commitTurns.Add(uint64(len(turns)))
	for _, t := range turns {
		c.commitEntries.Add(uint64(t.entries))
	}
}

// count counts a failed request.
func (c *counters) count(code wire.Code) { c.errors[min(int(code), numErrorCounters-1)].Add(1) }

func (e *Engine) countFailure(err error) error {
	e.stats.count(wire.CodeOf(err))
	return err
}

// Stats returns the counters.
func (e *Engine) Stats() Stats {
	c := &e.stats
	s := Stats{
		Turns:              c.turns.Load(),
		TurnTime:           time.Duration(c.turnNanos.Load()),
		TurnMax:            time.Duration(c.turnMax.Load()),
		TurnBounds:         turnBounds[:],
		Sends:              c.sends.Load(),
		MessagesOut:        c.messagesOut.Load(),
		SendFailures:       c.sendFailures.Load(),
		MessagesIn:         c.messagesIn.Load(),
		Dropped:            c.dropped.Load(),
		Foreign:            c.foreign.Load(),
		RefusedHere:        c.refusedHere.Load(),
		RefusedByPeers:     c.refusedByPeers.Load(),
		Commits:            c.commits.Load(),
		CommitTurns:        c.commitTurns.Load(),
		CommitEntries:      c.commitEntries.Load(),
		CommitTime:         time.Duration(c.commitNanos.Load()),
		CommandsApplied:    c.commandsApplied.Load(),
		UsualCommitTime:    time.Duration(e.foreground.usualCommit.Load()),
		CommitTimes:        c.commitTimes.Counts(),
		Applied:            c.applied.Load(),
		Reads:              c.reads.Load(),
		ReadRetries:        c.readRetries.Load(),
		Forwarded:          c.forwarded.Load(),
		EarlyAnswers:       c.earlyAnswers.Load(),
		StepErrors:         c.stepErrors.Load(),
		ChangeErrors:       c.changeErrors.Load(),
		Promotions:         c.promotions.Load(),
		Stalls:             c.stalls.Load(),
		Acquisitions:       c.acquisitions.Load(),
		Work:               c.work.Load(),
		Led:                int(c.led.Load()),
		Quarantined:        int(c.quarantined.Load()),
		SnapshotsMade:      c.snapshotsMade.Load(),
		SnapshotsFailed:    c.snapshotsFailed.Load(),
		SnapshotsSent:      c.snapshotsSent.Load(),
		SnapshotsInstalled: c.snapshotsInstalled.Load(),
		Visits:             c.visits.Load(),
		Sleeps:             c.sleeps.Load(),
		Wakes:              c.wakes.Load(),
		Beacons:            c.beacons.Load(),
		Groups:             int(c.groups.Load()),
		Asleep:             int(c.asleep.Load()),
		Pending:            max(int(c.pending.Load()), 0),
		Leaderless:         e.Totals().Leaderless,
		WaitingBytes:       e.bytes.Load(),
		Errors:             map[wire.Code]uint64{},
		Up:                 e.started.Load() && !e.closing.Load() && !e.halted.Load(),
	}
	for i := range c.turnTimes {
		s.TurnTimes = append(s.TurnTimes, c.turnTimes[i].Load())
	}

	for i := range c.errors {
		if n := c.errors[i].Load(); n > 0 {
			s.Errors[wire.Code(i)] = n
		}
	}
	return s
}
