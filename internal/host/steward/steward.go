package steward

import (
	"cmp"
	"context"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/ticks"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// Config configures a steward. A field is required unless its comment allows nil.
type Config struct {
	Self wire.NodeID
	// Engine gives access to this node's replicas, and Meta to group 0.
	Engine Engine
	Meta   Meta
	// Peers returns the connected nodes with the generations of their data directories.
	Peers func() map[wire.NodeID]wire.Generation
	// Incarnations returns the connected nodes, each with the count of its starts. A node that
	// keeps restarting is put on probation, and gets no leadership for a while. If Incarnations is
	// nil, no node is.
	Incarnations func() map[wire.NodeID]wire.Incarnation
	// Silence is the peer timeout: how long a peer may be silent before its connection is closed.
	Silence time.Duration
	// Administrable returns an error if this node must not act for the cluster, because it has
	// heard of an epoch that its catalog does not have yet.
	Administrable func() error
	// BelowMinLevel reports whether the node must not serve, because the cluster has yet to reach
	// level.MinServing. CheckMinLevel then waits briefly, and returns the refusal. Both may be nil.
	BelowMinLevel func() bool
	CheckMinLevel func(context.Context) error
	// Base returns the point at which a joining node's log of group 0 is to begin, if that node
	// starts with the catalog view. It fails if the log was compacted beyond view, or the
	// membership is changing.
	Base func(view *catalog.View) (Base, error)
	// TLS holds this node's credentials.
	TLS *pki.Source
	// Authority returns the cluster's certificate authority, which issues certificates to nodes
	// that join with a token. It fails if this node lacks the key.
	Authority func() (*pki.Authority, error)
	// Replace asks the cluster to replace this node's disk, after it has lost the log of group 0.
	// May be nil.
	Replace func(context.Context) error
	// Imports creates groups from exported states.
	Imports Importer
	// StageState stores a state on this node's disk for a group that is yet to be created. Unlike
	// Importer.Stage, it takes the machine's state alone, and not an export. Admin.FoundGroup
	// needs it.
	StageState func(ctx context.Context, state io.Reader) (Staged, error)
	// Events is called for each step that has failed. It is called concurrently and must not block.
	// May be nil.
	Events func(StepFailed)
	// Keyspaces gives access to the keyspaces. It is nil if the program has none.
	Keyspaces KeyspaceHost
	// TopLevel returns the highest upgrade level that a node, which may be this one, said it
	// supports when it last connected, or 0 if it has not connected. May be nil.
	TopLevel func(catalog.Node) catalog.Level
	// MachineVersion is like TopLevel, for the version of the program's own machines. May be nil.
	MachineVersion func(catalog.Node) uint32
	// CheckKindVersion returns an error if a kind of machine needs a higher machine version than
	// the local catalog has. May be nil.
	CheckKindVersion func(kind string) error
	// Unconfirmed returns the nodes that do not confirm, before the context ends, that they have
	// stored the given catalog or a newer one. May be nil.
	Unconfirmed func(context.Context, *catalog.View) []wire.NodeID
	// Raised is called when this node has raised the cluster's upgrade level. It must
	// not block. May be nil.
	Raised func(to catalog.Level, cause string)
	// NodeOfSerial returns the running node whose certificate has the given serial number, in
	// hexadecimal, or NoNode. May be nil.
	NodeOfSerial func(serial string) wire.NodeID
	// Revoked reports whether a running node shows a revoked certificate. May be nil.
	Revoked func(wire.NodeID) bool
	// Close shuts a data group down through its own log, so that it acknowledges nothing more.
	Close func(context.Context, wire.GroupID) error
	// CheckClosable returns the error with which Close would refuse for want of a quorum, and
	// changes nothing.
	CheckClosable func(context.Context, wire.GroupID) error
	// KeepReplaced has the nodes set aside their replicas of a group that is being replaced. An
	// error stops the replacement. acceptLoss is as in Succession. May be nil.
	KeepReplaced func(ctx context.Context, id wire.GroupID, acceptLoss bool) error
	// AdmitKeyspace returns an error if the disks have no space for another keyspace. May be nil.
	AdmitKeyspace func(context.Context) error
	// Overdue is called once a node has been down for so long that its replicas are rebuilt
	// elsewhere (placement.Conditions.Overdue). It must not block. May be nil.
	Overdue func(wire.NodeID)
	// RemovesDead is called when this node has begun to remove a dead member, because of the
	// setting remove-after. It must not block. May be nil.
	RemovesDead func(wire.NodeID)
	// Full returns the nodes that had no space for a new replica when they were last asked, sorted.
	// It must not block. May be nil.
	Full func() []wire.NodeID
	// Gauge measures the load of the nodes. If it is nil, no replica or leader is moved because of
	// load or disk space.
	Gauge Gauge
	// Clock gives the time by which replaced keyspaces expire. If it is nil, the wall clock does.
	Clock Clock
	// ConnectedAt asks a peer to which nodes it is connected. If it is nil, a node counts as dead
	// even if only this node does not reach it.
	ConnectedAt func(ctx context.Context, peer wire.NodeID) ([]wire.NodeID, error)
	// ConfirmQuorum returns nil if another node shows that a group has a quorum. If it is nil, a
	// replica that has left its group is removed even if it is the last one.
	ConfirmQuorum func(context.Context, wire.GroupID) error
}

// StepFailed says that a step did not succeed. It will be tried again.
type StepFailed struct {
	Group wire.GroupID
	// Step says in words what was attempted.
	Step string
	Err  error
}

// Steward runs the tasks that make one node match the catalog, such as creating a replica or
// changing the members of a group that the node leads. Its methods are safe for concurrent use.
//
// Run is a loop of passes. A pass begins at each tick, which comes every LookEvery, and when Wake
// is called. It has these steps:
//
//  1. observe takes the next groups from the queue, and gathers what the node knows of them. A
//     group is queued when it has changed, or when it was touched, which means marked for another
//     look. So a stable group costs nothing.
//  2. Decide, which does no I/O, turns that Observation into tasks. A task is a list of actions for
//     one group.
//  3. start runs each task in a goroutine, if the schedule allows it. The schedule limits the
//     number of running tasks, and delays those that have failed.
//
// At the leader of group 0, Decide also plans: it chooses on which nodes the groups' replicas
// should be. A plan depends on the topology, and on the nodes' conditions, such as being down or
// full. It is costly, so it is skipped while neither has changed.
type Steward struct {
	cfg     Config
	woken   chan struct{}
	stopped chan struct{} // closed when Run ends
	tasks   sync.WaitGroup
	// chooser picks the nodes for new groups.
	chooser sharedChooser
	// bulkHolds keeps a plan for many groups from undoing an operator's command.
	bulkHolds bulkHolds
	// loadState holds the nodes' latest reports of their load.
	loadState loadState
	// probation tracks the peers that keep failing.
	probation probation
	// witnesses has the nodes that are down here, but that a peer reaches.
	witnesses witnesses
	// waiting has the nodes whose new data directory this member has not admitted.
	waiting waitingList
	// minLevelFailure is why the last attempt of ReachMinLevel has failed.
	minLevelFailure atomic.Pointer[error]
	// balancedVersion is the latest version of the topology for which a plan found nothing to move.
	// conditions are the nodes' conditions at that time. absences tracks how long each node has
	// been down, and successors which nodes have joined meanwhile. Only Run uses these fields.
	balancedVersion uint64
	conditions      placement.Conditions
	absences        Absences
	successors      successors
	// deadMembers tracks the members that are to be removed. Only Run uses it.
	deadMembers deadMembers
	// queue holds the groups to examine. plannedThisTick limits a cluster with very many groups to
	// one plan for each tick, and is always false in a smaller one. Only Run uses these two fields.
	queue           *Agenda
	plannedThisTick bool

	mu struct {
		sync.Mutex
		schedule *Schedule
		touched  map[wire.GroupID]bool // groups to examine that are not in queue yet
		// imports holds the token of each import that this process is running. An import creates a
		// group from an exported state.
		imports map[uint64]bool
	}
}

// New returns a steward that does nothing before Run.
func New(cfg Config) *Steward {
	s := &Steward{
		cfg:     cfg,
		queue:   NewAgenda(),
		woken:   make(chan struct{}, 1),
		stopped: make(chan struct{}),
	}
	s.mu.schedule = NewSchedule()
	s.mu.imports = map[uint64]bool{}
	s.bulkHolds.groupUntil = map[wire.GroupID]time.Time{}
	s.mu.touched = map[wire.GroupID]bool{}
	s.loadState.readAt = time.Now()
	return s
}

// Wake notifies the steward that something has changed, so that it decides again soon.
func (s *Steward) Wake() { syncutil.Notify(s.woken) }

// touch has the steward check a group soon.
func (s *Steward) touch(id wire.GroupID) {
	s.mu.Lock()
	s.mu.touched[id] = true
	s.mu.Unlock()
	s.Wake()
}

// Run works until ctx ends and then waits for its tasks. Call it once.
func (s *Steward) Run(ctx context.Context) {
	defer s.tasks.Wait()
	defer close(s.stopped)
	if s.cfg.Gauge != nil {
		s.tasks.Go(func() { s.pollLoad(ctx) })
	}
	if s.cfg.ConnectedAt != nil {
		s.tasks.Go(func() { s.pollWitnesses(ctx) })
	}

	interval := ticks.NewTicker(LookEvery)
	defer interval.Stop()
	// woken says that the pass was caused by Wake rather than by the ticker.
	for woken := true; ctx.Err() == nil; {
		s.startDueTasks(ctx)
		// In a cluster with very many groups, let changes accumulate before the next pass. v is the
		// catalog that the last pass has seen.
		v := s.queue.view
		if woken && placement.Large(v) {
			delay := time.Duration(len(v.Groups)) * batchDelayPerGroup
			if syncutil.Sleep(ctx, delay) != nil {
				return
			}
		}
		select {
		case <-ctx.Done():
		case <-s.woken:
			woken = true
		case <-interval.C:
			interval.Advance()
			woken = false
			// Queue the groups again that earlier passes have left unfinished.
			s.queue.Tick()
			s.plannedThisTick = false
			s.forgetOutdatedRequests()
		}
	}
}

// startDueTasks starts the tasks of the groups that are due, as far as the schedule has capacity.
func (s *Steward) startDueTasks(ctx context.Context) {
	s.mu.Lock()
	for id := range s.mu.touched {
		s.queue.Touch(id)
	}
	clear(s.mu.touched)
	s.mu.Unlock()
	// Each iteration decides on one batch of groups from the queue.
	for ctx.Err() == nil {
		o := s.observe()
		d := Decide(o)
		s.balancedVersion = d.Balanced
		// A large cluster is planned at most once for each tick. o.Planning tells Decide not to
		// make a new plan. So if it was false, Decide was allowed to plan just now, which counts as
		// this tick's plan.
		s.plannedThisTick = placement.Large(o.View) && (s.plannedThisTick || !o.Planning)
		// Look at the unfinished groups again after the next tick.
		s.queue.Keep(&d)
		// Weighed says that Decide has evaluated the nodes' latest reports of load. Mark those
		// reports as used.
		if d.Weighed {
			s.loadState.withLock(func() { s.loadState.loadIsNew = false })
		}
		for i := range d.Tasks {
			s.start(ctx, &d.Tasks[i])
		}
		// Every batch includes group 0. A batch with no other group means that there was no free
		// slot for a task, or that no group was queued.
		onlyGroup0 := len(o.Groups) <= 1
		if onlyGroup0 || len(s.queue.queued) == 0 {
			return
		}
	}
}

// observe returns what the node knows of the next groups that are due.
func (s *Steward) observe() *Observation {
	o := &Observation{
		Self:           s.cfg.Self,
		Alive:          s.alive(),
		CanReplaceDisk: s.cfg.Replace != nil,
		Bulk:           placement.BulkIfLarge,
		Balanced:       s.balancedVersion,
		belowMinLevel:  s.belowMinLevel(),
	}
	s.mu.Lock()
	o.Planning = s.plannedThisTick || s.mu.schedule.Running(PlanKey())
	freeSlots := s.mu.schedule.Room()
	s.mu.Unlock()
	// Read the catalog only after asking whether a plan is running. If the plan has ended, the
	// catalog then shows its effects.
	o.View = s.cfg.Meta.View()
	if o.View.Spent != s.queue.view.Spent {
		s.handleDroppedTombstones(o.View)
	}
	s.observeConditions(o)

	// Queue the groups that have changed (Follow). Then take as many groups from the queue as there
	// are free slots for tasks.
	s.queue.Follow(o.View, o.Alive, s.cfg.Engine.Changed())
	o.Groups = s.queue.Take(freeSlots)
	for _, id := range o.Groups {
		if r, here := s.cfg.Engine.Replica(id); here {
			o.Replicas = append(o.Replicas, r)
		} else if s.cfg.Engine.HasSnapshot(id) {
			// The group has left a snapshot on this node, but no replica.
			o.Strays = append(o.Strays, id)
		}
	}

	s.mu.Lock()
	o.Importing = s.isImportRunning
	o.RunningImports = len(s.mu.imports)
	s.mu.Unlock()
	return o
}

// handleDroppedTombstones is called when the catalog v has dropped tombstones, which shows as a
// change of View.Spent. A tombstone is the entry of a deleted group, from which the steward learns
// of the deletion, and the queue may not have seen the dropped ones.
func (s *Steward) handleDroppedTombstones(v *catalog.View) {
	// Queue the deleted groups that still have files on this node.
	for _, id := range placement.Leftovers(v, s.cfg.Engine.Held()) {
		s.queue.Touch(id)
	}
	s.mu.Lock()
	s.mu.schedule.forget(v.Swept)
	s.mu.Unlock()
}

// observeConditions fills in o.Conditions, such as which nodes are down, full or keep restarting.
//
// o.Balanced is the version of the topology that is known to need no plan. That holds only for the
// old conditions, so a change resets it to 0, and Decide plans again.
func (s *Steward) observeConditions(o *Observation) {
	o.Conditions = s.observeAbsences(o.View, o.Alive, time.Now())
	s.forgetOutdatedRequests()
	o.dueForRemoval = s.deadMembers.observe(o.View, &o.Conditions, time.Now())
	if s.cfg.Incarnations != nil {
		o.Conditions.Unsteady = s.probation.observe(s.cfg.Incarnations(), s.cfg.Silence, time.Now())
	}

	s.loadState.observe(o)
	o.Conditions.Full = s.fullNodes()
	if !o.Conditions.Equal(s.conditions) {
		s.reportOverdue(s.conditions.Overdue, o.Conditions.Overdue)
		s.conditions, o.Balanced = o.Conditions, 0
	}
}

// start runs t in a new goroutine, if the schedule allows it.
//
// It does not run t if the group was touched since this pass began, which happens when one of its
// tasks ends. t was then decided on old facts, and may repeat the work of the task that has ended.
// The group is left to the next pass.
func (s *Steward) start(ctx context.Context, t *Task) {
	s.mu.Lock()
	begun := !s.mu.touched[t.Key.Group] && s.mu.schedule.Begin(t, time.Now())
	s.mu.Unlock()
	if !begun {
		return
	}

	s.tasks.Go(func() {
		err := s.runTask(ctx, t)
		s.mu.Lock()
		s.mu.schedule.End(t, err, time.Now())
		s.mu.touched[t.Key.Group] = true // the next step may be possible now
		s.mu.Unlock()
		s.Wake()
		if err != nil && ctx.Err() == nil && s.cfg.Events != nil {
			s.cfg.Events(StepFailed{Group: t.Key.Group, Step: t.What, Err: err})
		}
	})
}

// runTask performs the actions of t in order, until the result of one ends the task (Task.Stops).
func (s *Steward) runTask(ctx context.Context, t *Task) error {
	ctx, cancel := context.WithTimeout(ctx, taskTimeout)
	defer cancel()
	for _, a := range t.Actions {
		if stop, err := t.Stops(s.perform(ctx, t.Key.Group, a)); stop {
			return err
		}
	}
	return nil
}

// perform carries out one action of a task on group id. r is group 0's result for the action
// Propose, and zero for any other.
func (s *Steward) perform(ctx context.Context, id wire.GroupID, a Action) (r catalog.Result, err error) {
	switch a := a.(type) {
	case CreateReplica:
		err = s.cfg.Engine.Create(ctx, a.Group)
	case ConfirmQuorum:
		if s.cfg.ConfirmQuorum != nil {
			err = s.cfg.ConfirmQuorum(ctx, id)
		}
	case RemoveReplica:
		err = s.cfg.Engine.Remove(ctx, id)
	case Barrier:
		err = s.cfg.Engine.Barrier(ctx, id)
	case ChangeMembers:
		err = s.cfg.Engine.Change(ctx, id, a.Set)
	case Transfer:
		err = s.cfg.Engine.Transfer(ctx, id, a.To)
	case Propose:
		r, err = s.propose(ctx, a.Command)
	case PlaceAll:
		err = s.placeAll(ctx, a)
	case Relieve:
		err = s.rebalance(ctx, a)
	case ReplaceDisk:
		err = s.cfg.Replace(ctx)
	case removeDead:
		err = s.removeDeadMember(ctx, a)
	}
	return r, err
}

// propose proposes c to group 0 and returns its result once this node has applied it.
func (s *Steward) propose(ctx context.Context, c catalog.Change) (catalog.Result, error) {
	command, err := catalog.Encode(c)
	if err != nil {
		return catalog.Result{}, &wire.Error{Code: wire.CodeBadRequest, Cause: err}
	}
	needed, what := catalog.LevelOf(c)
	if err := s.Admin().RequireLevel(ctx, needed, what); err != nil {
		return catalog.Result{}, err
	}
	reply, err := s.cfg.Meta.ProposeMeta(ctx, command)
	if err != nil {
		return catalog.Result{}, err
	}
	return catalog.ParseResult(reply)
}

// proposeAll proposes commands in batches, and stops after a batch with an error. The commands
// within a batch may take effect in any order. A command that failed or was not proposed has the
// zero result. If the outcome of any command is unknown, that is the error that is returned.
func (s *Steward) proposeAll(ctx context.Context, commands []catalog.Change) (results []catalog.Result, err error) {
	results = make([]catalog.Result, len(commands))
	for first := 0; first < len(commands) && err == nil; first += maxProposing {
		errs := make([]error, min(maxProposing, len(commands)-first))
		var batch sync.WaitGroup
		for i := range errs {
			batch.Go(func() { results[first+i], errs[i] = s.propose(ctx, commands[first+i]) })
		}
		batch.Wait()
		for _, e := range errs {
			if e != nil && wire.CodeOf(e) == wire.CodeUnknownOutcome {
				return results, e
			}
		}
		err = cmp.Or(errs...)
	}
	return results, err
}
