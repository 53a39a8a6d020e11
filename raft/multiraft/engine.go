package multiraft

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/cpu"

	"flotilla/internal/util/pipeline"
	"flotilla/raft/wire"
)

// Engine drives all Raft groups of a node. Its methods are safe for concurrent use.
//
// Each replica has a core, which is the Raft algorithm without any I/O. The core needs the network,
// the disk and the state machine, and each of them can be slow or hang. The engine gives each its
// own goroutines, so that none holds up the others: workers run the cores, one log writer commits
// for all groups, appliers run the machines, savers write snapshots, and one ticker keeps the time.
// They pass work to each other through queues. An idle group sleeps, which means that it sends no
// heartbeats.
//
// Invariants:
//
//   - A group always belongs to the same worker, which its id determines.
//   - At most one creation, restart or removal of a group is in progress at a time.
//   - The requests that wait in the node take at most Config.NodeBytes. Those that wait for a
//     machine that is stuck in a call are exempt from that, and are limited only by
//     Config.GroupBytes. Second tries may take as much again (request.tryAdmit).
//   - If a commit of the log fails and may or may not be on disk, the engine halts permanently, and
//     no group acts on this node any more.
//   - When the engine stops, it closes each queue before it empties it. So every request is either
//     answered or refused immediately.
type Engine struct {
	// These are the engine's components. They are set up before the first use and never replaced.
	// Each one's type says what guards its state. The last five are small:
	//   - beacons exchanges the signs of life that sleeping groups use in place of heartbeats.
	//   - early keeps election messages that arrive before their group's replica is made.
	//   - calls tracks the calls of state machines, to notice those that are stuck.
	//   - slowness judges whether the log is slow.
	//   - foreground measures the work for clients, to which background work yields.
	cfg           Config
	stepped       bool               // a Stepper drives the engine, without goroutines
	stepForward   Forwarder          // that of the Stepper, or nil
	admission     admission          // the commands that wait for room
	remotes       remoteGroups       // the groups that get commands without a replica here
	claims        claims             // the forwarded commands to look for in the logs
	sequencer     pipeline.Sequencer // orders the asynchronous commands of other nodes
	workers       []*worker
	log           *logWriter
	appliers      *applyPool
	saver         *saver // writes the snapshots of data groups
	metadataSaver *saver // writes those of group 0, once the engine is started
	remover       *saver // removes snapshots
	beacons       beacons
	early         earlyMessages
	calls         callWatch
	slowness      logSlowness
	foreground    foregroundLoad

	// groups has all replicas of this node. awake and outOfSpaceGroups are subsets of it, so that a
	// status report need not visit thousands of sleeping replicas.
	groups           sync.Map // wire.GroupID -> *group
	awake            sync.Map // set of *group: those that do not sleep
	outOfSpaceGroups sync.Map // set of *group: those whose machine has no space
	// lockedGroups is the set of the wire.GroupIDs whose replicas are being created, restarted or
	// removed (see lockGroup).
	lockedGroups sync.Map
	feeds        sync.Map // set of *Feed; each is notified when the status of a replica changes

	sampling atomic.Pointer[Sample] // a call of Engine.Sample that waits for its entry, or nil

	// These pools reuse memory, so that a request or a frame of messages need not allocate.
	proposals      sync.Pool // of *proposal
	reads          sync.Pool // of *read
	routingBuffers sync.Pool // of *routingBuffer

	// bytes and sendSlots count the use of the limits that all groups share. Any goroutine writes
	// them. To reserve bytes, it adds first, and subtracts again if the sum is over the limit.
	// Each request writes bytes, so it shares no cache line with what each request reads.
	_     cpu.CacheLinePad
	bytes atomic.Int64 // bytes of waiting requests, at most nodeCapacity
	_     cpu.CacheLinePad

	sendSlots *sendSlots // outgoing snapshot transfers
	copySlots *sendSlots // copies that are written for the next transfers (copyslots.go)
	stats     counters
	// workCounts lists the groups that have had requests, for the measurement of load.
	workCounts workTracker

	// The ticker writes the engine's time.
	ticks atomic.Int64 // ticks since the start
	// nextTick is closed and replaced at each tick, so that a waiting read needs no timer of
	// its own.
	nextTick         atomic.Pointer[chan struct{}]
	electionExpected chan struct{} // asks the ticker to shift its phase before an election

	// The worker of group 0 reports once that the node is ready. It sets isReady, and then
	// closes ready.
	isReady atomic.Bool
	ready   chan struct{}
	// bumpedTerm is the last term in which this node, as the leader of group 0, proposed the
	// command that raises the epoch (Config.EpochBump). Only the worker of group 0 uses it.
	bumpedTerm wire.Term

	// The log writer writes these fields, which give the state of the log. halt sets halted, stores
	// failure and closes failedCh, once and in that order.
	diskFull atomic.Bool // the last commit found no space; this is temporary
	halted   atomic.Bool
	failure  atomic.Pointer[error]
	failedCh chan struct{}

	// These fields serve the start and the stop (shutdown.go). A stop sets closing, lets the
	// workers finish their requests (drain), cancels ctx, closes done, and waits for the wait
	// groups looping and running, in that order.
	started atomic.Bool
	closing atomic.Bool   // new work is refused
	killed  chan struct{} // closed by Kill, to skip the draining
	// ctx is for work that must end with the engine, such as forwards and snapshot transfers.
	ctx    context.Context
	cancel context.CancelCauseFunc // cancels ctx
	done   chan struct{}           // closed when the goroutines are to return
	// looping counts the workers and the ticker, which never block on the disk or a machine.
	looping sync.WaitGroup
	// running counts the log writer, appliers and savers, which may hang in the disk or in a
	// machine.
	running sync.WaitGroup
	once    struct{ start, killed, stop sync.Once }
	stopErr error // written within once.stop
}

// errStopped is the cause with which all work in progress is canceled when the engine stops.
var errStopped = errors.New("engine stopped")

// New returns an engine without groups. Nothing runs before Start.
func New(cfg Config) (*Engine, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("configure engine: %w", err)
	}
	e := &Engine{
		cfg:              cfg.withDefaults(),
		ready:            make(chan struct{}),
		failedCh:         make(chan struct{}),
		killed:           make(chan struct{}),
		done:             make(chan struct{}),
		electionExpected: make(chan struct{}, 1),
	}
	e.ctx, e.cancel = context.WithCancelCause(context.Background())
	e.nextTick.Store(new(make(chan struct{})))
	e.beacons.e = e
	// The boot id identifies this process in its beacons, so that peers notice a restart. It is a
	// random number other than zero. The clock is mixed in because cfg.Seed may repeat, if the data
	// directory was restored from a copy.
	e.beacons.bootID = 1 + mix(cfg.Seed, uint64(e.cfg.Now().UnixNano()))%wire.MaxNumber
	e.claims.init(rand.Uint64())
	e.admission.e = e
	e.remotes = remoteGroups{e: e, byID: map[wire.GroupID]*remoteGroup{}}
	e.log = newLogWriter(e)
	e.saver, e.metadataSaver, e.remover = newSaver(), newSaver(), newSaver()
	e.appliers = newApplyPool(e)
	e.sendSlots = newSendSlots(e.cfg.SnapshotSends, grantSlot)
	e.copySlots = newSendSlots(e.cfg.SnapshotSends, grantCopySlot)
	for n := range e.cfg.Workers {
		e.workers = append(e.workers, newWorker(e, n))
	}
	return e, nil
}

// AddGroup starts a replica whose log is in Config.Log. It may be called before or after Start. If
// the replica's log or state is damaged, the replica is added in quarantine, which means that it is
// out of service. AddGroup returns nil even then, and the replica's status and an event report the
// damage. cfg.Machine may be nil only if cfg.Fault says why there is no machine.
func (e *Engine) AddGroup(cfg GroupConfig) error {
	e.askForProgress(&cfg)
	return e.addGroup(cfg)
}

// addGroup is AddGroup for a configuration that has been through askForProgress.
func (e *Engine) addGroup(cfg GroupConfig) error {
	if cfg.Machine == nil && cfg.Fault == nil {
		return fmt.Errorf("add group %d: state machine is missing", cfg.ID)
	}
	if e.closing.Load() {
		return &wire.Error{Code: wire.CodeStopped, Group: cfg.ID}
	}

	g, err := e.newGroup(cfg)
	if err != nil {
		return fmt.Errorf("add group %d: %w", cfg.ID, err)
	}
	if _, loaded := e.groups.LoadOrStore(cfg.ID, g); loaded {
		return fmt.Errorf("add group %d: this node already has a replica of the group", cfg.ID)
	}

	e.stats.groups.Add(1)
	e.awake.Store(g, nil)
	g.changed()
	if !g.w.inbox.enqueueTask(func(w *worker) { w.addGroup(g) }) {
		return &wire.Error{Code: wire.CodeStopped, Group: cfg.ID}
	}
	return nil
}

// Start starts the engine's goroutines. Call it once.
func (e *Engine) Start() {
	e.once.start.Do(func() {
		e.started.Store(true)
		for _, w := range e.workers {
			e.looping.Go(func() { w.loop(e.done) })
		}
		e.appliers.start()
		e.running.Go(func() { e.log.loop(e.done) })
		e.running.Go(func() { e.saver.loop(e.done) })
		e.running.Go(func() { e.metadataSaver.loop(e.done) })
		e.running.Go(func() { e.remover.loop(e.done) })
		e.looping.Go(e.runTicker)
	})
}

// workerOf returns the worker that runs group id. mix is a hash function.
func (e *Engine) workerOf(id wire.GroupID) *worker {
	return e.workers[mix(uint64(id))%uint64(len(e.workers))]
}

// lookup returns this node's replica of group id, or nil if it has none.
func (e *Engine) lookup(id wire.GroupID) *group {
	if v, ok := e.groups.Load(id); ok {
		return v.(*group)
	}
	return nil
}

// group returns group id for a request. It fails if the engine is closing or has no such replica.
func (e *Engine) group(id wire.GroupID) (*group, error) {
	if e.closing.Load() {
		return nil, e.countFailure(&wire.Error{Code: wire.CodeStopped, Group: id})
	}
	g := e.lookup(id)
	if g == nil {
		return nil, e.countFailure(&wire.Error{
			Code:   wire.CodeUnknownGroup,
			Group:  id,
			Detail: "not on node " + e.cfg.Self.String(),
		})
	}
	return g, nil
}
