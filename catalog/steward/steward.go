package steward

import (
	"context"
	"sync"
	"time"

	"flotilla/catalog"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// Config configures a steward. All fields but the last four are required.
type Config struct {
	Self   wire.NodeID
	Engine Engine
	Meta   Meta
	// Peers returns the connected nodes with the generations of their data directories.
	Peers func() map[wire.NodeID]wire.Generation
	// Silence is how long the connection of a dead peer may still stand.
	Silence time.Duration
	// Administrable returns an error if this node must not act for the cluster, because its epoch is behind.
	Administrable func() error
	// Base returns the start of a log of group 0 that continues from view. It fails if the log was compacted beyond view or the
	// membership is changing.
	Base func(view *catalog.View) (Base, error)
	// TLS holds this node's credentials.
	TLS *pki.Source
	// Authority returns the cluster's certificate authority, for nodes that come with a token; nil where there is none.
	Authority func() (*pki.Authority, error)
	// Replace asks the cluster to replace this node's disk, after it has lost the log of group 0. May be nil.
	Replace func(context.Context) error
	// Imports creates groups from exported states. May be nil.
	Imports Importer
	// Events receives failed steps. It is called concurrently and must not block. May be nil.
	Events func(StepFailed)
}

// StepFailed says that a step did not succeed. It will be tried again.
type StepFailed struct {
	Group wire.GroupID
	// Step says in words what was attempted.
	Step string
	Err  error
}

// Steward runs the tasks of one node. Its methods are safe for concurrent use.
type Steward struct {
	cfg   Config
	woken chan struct{}
	ended chan struct{} // closed when Run ends
	tasks sync.WaitGroup
	// balanced is the last Decision.Balanced. Only Run uses it.
	balanced uint64

	mu struct {
		sync.Mutex
		schedule *Schedule
		// imports holds the tokens of the imports that this process is running.
		imports map[uint64]bool
	}
}

// New returns a steward that does nothing before Run.
func New(cfg Config) *Steward {
	s := &Steward{cfg: cfg, woken: make(chan struct{}, 1), ended: make(chan struct{})}
	s.mu.schedule, s.mu.imports = NewSchedule(), map[uint64]bool{}
	return s
}

// Wake tells the steward that something has changed, so that it decides again soon.
func (s *Steward) Wake() {
	select {
	case s.woken <- struct{}{}:
	default:
	}
}

// Run works until ctx ends and then waits for its tasks. Call it once.
func (s *Steward) Run(ctx context.Context) {
	defer s.tasks.Wait()
	defer close(s.ended)
	every := time.NewTicker(LookEvery)
	defer every.Stop()
	for idle := 0; ctx.Err() == nil; {
		if idle == 0 || idle > idleLooks {
			s.look(ctx)
			idle = 0
		}
		if !s.pending() {
			idle++
		} else {
			idle = 0
		}
		select {
		case <-ctx.Done():
			return
		case <-s.woken:
			idle = 0
		case <-every.C:
		}
	}
}

func (s *Steward) pending() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.schedule.pending(time.Now())
}

// look observes the node and starts the tasks that Decide returns.
func (s *Steward) look(ctx context.Context) {
	o := Observation{
		Self: s.cfg.Self, View: s.cfg.Meta.View(), Replicas: s.cfg.Engine.Replicas(), Alive: s.alive(),
		CanReplaceDisk: s.cfg.Replace != nil, Balanced: s.balanced,
	}
	if s.cfg.Imports != nil {
		o.Importing, o.Strays = s.working, s.cfg.Imports.Strays()
		s.mu.Lock()
		o.RunningImports = len(s.mu.imports)
		s.mu.Unlock()
	}
	s.mu.Lock()
	o.Planning = s.mu.schedule.Running(PlanKey())
	s.mu.Unlock()
	d := Decide(&o)
	s.balanced = d.Balanced
	for i := range d.Tasks {
		s.start(ctx, &d.Tasks[i])
	}
}

// start runs t in a new goroutine, if the schedule allows it.
func (s *Steward) start(ctx context.Context, t *Task) {
	s.mu.Lock()
	begun := s.mu.schedule.Begin(t, time.Now())
	s.mu.Unlock()
	if !begun {
		return
	}
	s.tasks.Go(func() {
		err := s.runTask(ctx, t)
		s.mu.Lock()
		s.mu.schedule.End(t, err, time.Now())
		s.mu.Unlock()
		if err == nil {
			s.Wake() // the next step may be possible now
		} else if ctx.Err() == nil && s.cfg.Events != nil {
			s.cfg.Events(StepFailed{Group: t.Key.Group, Step: t.What, Err: err})
		}
	})
}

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

func (s *Steward) perform(ctx context.Context, id wire.GroupID, a Action) (r catalog.Result, err error) {
	switch a := a.(type) {
	case CreateReplica:
		err = s.cfg.Engine.Create(ctx, a.Group)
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
	case ReplaceDisk:
		err = s.cfg.Replace(ctx)
	}
	return r, err
}

// propose proposes c to group 0 and returns its result once this node has applied it.
func (s *Steward) propose(ctx context.Context, c catalog.Change) (catalog.Result, error) {
	command, err := catalog.Encode(c)
	if err != nil {
		return catalog.Result{}, &wire.Error{Code: wire.CodeBadRequest, Cause: err}
	}
	reply, err := s.cfg.Meta.ProposeMeta(ctx, command)
	if err != nil {
		return catalog.Result{}, err
	}
	return catalog.ParseResult(reply)
}
