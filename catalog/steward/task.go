package steward

import (
	"time"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/raft/wire"
)

// Task is one piece of the steward's work, such as creating a replica or changing a group's
// members. The steward brings its node in line with the catalog. Decide compares the two and
// returns the tasks that are needed, and a Schedule says which of them may start.
//
// A task is a list of actions. They are performed in order, until one fails or group 0 refuses a
// command. After a failure, no task with the same key starts for a while: the backoff.
type Task struct {
	Key TaskKey
	// What describes the task in StepFailed.
	What    string
	Actions []Action

	backoff time.Duration // how long the key is blocked after a failure
	// maxBackoff, if set, makes the backoff double with each further failure, up to this bound.
	maxBackoff time.Duration
	refusal    func(catalog.Outcome) error // turns a refusal into an error; nil if all are harmless
}

func groupTask(id wire.GroupID, what string, actions ...Action) Task {
	return Task{Key: TaskKey{Group: id}, What: what, Actions: actions, backoff: backoffAfterError}
}

// Stops reports whether the result of an action ends the task, and with what error. r is group 0's
// result for a Propose, and zero for any other action. A refusal by group 0 ends the task, but
// counts as an error only if t.refusal makes it one.
func (t *Task) Stops(r catalog.Result, err error) (bool, error) {
	if err == nil && r.Outcome.Refused() && t.refusal != nil {
		return true, t.refusal(r.Outcome)
	}
	return err != nil || r.Outcome.Refused(), err
}

// TaskKey names what a task works on: one group, the plan of where replicas should be, or the
// replacement of this node's disk. Only one task runs per key.
type TaskKey struct {
	Group wire.GroupID
	kind  taskKind
}

type taskKind uint8

const (
	taskGroup taskKind = iota
	taskPlan
	taskReplace
)

// PlanKey returns the key of the task that proposes placements.
func PlanKey() TaskKey { return TaskKey{kind: taskPlan} }

// Action is one call that a task makes. Calls of the Engine are about the group in the task's key.
type Action interface{ action() }

type (
	// CreateReplica calls Engine.Create.
	CreateReplica struct{ Group *catalog.Group }
	// RemoveReplica calls Engine.Remove.
	RemoveReplica struct{}
	// Barrier calls Engine.Barrier.
	Barrier struct{}
	// ChangeMembers calls Engine.Change.
	ChangeMembers struct{ Set wire.ChangeSet }
	// Transfer calls Engine.Transfer.
	Transfer struct{ To wire.NodeID }
	// Propose calls Meta.ProposeMeta.
	Propose struct{ Command catalog.Change }
	// PlaceAll proposes placements concurrently, so that they share entries and commits. Their
	// order and refusals do not matter.
	PlaceAll struct {
		From     *catalog.View // the view that they were planned on
		Commands []catalog.PlaceGroup
	}
	// Relieve is PlaceAll for one round of rebalancing. Whether or not it succeeds, the steward
	// then records by how much the round has changed each node's numbers of replicas and leaders
	// (Relief.Shifts), so that later plans do not undo it.
	Relieve struct {
		PlaceAll
		Relief *placement.Relief
	}
	// ReplaceDisk calls Config.Replace.
	ReplaceDisk struct{}
)

func (CreateReplica) action() {}
func (RemoveReplica) action() {}
func (Barrier) action()       {}
func (ChangeMembers) action() {}
func (Transfer) action()      {}
func (Propose) action()       {}
func (PlaceAll) action()      {}
func (ReplaceDisk) action()   {}

// Schedule decides which tasks may start. It queues nothing, because Decide returns a task again
// for as long as it is needed. It is not safe for concurrent use.
type Schedule struct {
	running     map[TaskKey]bool
	notBefore   map[TaskKey]time.Time
	lastBackoff map[TaskKey]time.Duration // the last backoff, while a key keeps failing
}

// NewSchedule returns an empty schedule.
func NewSchedule() *Schedule {
	return &Schedule{
		running:     map[TaskKey]bool{},
		notBefore:   map[TaskKey]time.Time{},
		lastBackoff: map[TaskKey]time.Duration{},
	}
}

// Begin marks t as running. It returns false if t's key is in use or is backing off after a
// failure, or if too many tasks run.
func (s *Schedule) Begin(t *Task, now time.Time) bool {
	if s.running[t.Key] || now.Before(s.notBefore[t.Key]) || len(s.running) == maxTasks {
		return false
	}
	s.running[t.Key] = true
	return true
}

// End records that t has finished with err.
func (s *Schedule) End(t *Task, err error, now time.Time) {
	delete(s.running, t.Key)
	if err == nil {
		delete(s.lastBackoff, t.Key)
		delete(s.notBefore, t.Key)
		return
	}
	// Double the last backoff, up to maxBackoff. Without a maxBackoff this is always t.backoff.
	backoff := max(t.backoff, min(2*s.lastBackoff[t.Key], t.maxBackoff))
	s.notBefore[t.Key], s.lastBackoff[t.Key] = now.Add(backoff), backoff
}

// forget drops the backoffs of the groups for which gone is true.
func (s *Schedule) forget(gone func(wire.GroupID) bool) {
	for key := range s.notBefore {
		if gone(key.Group) {
			delete(s.notBefore, key)
			delete(s.lastBackoff, key)
		}
	}
}

// Running reports whether a task with key is running.
func (s *Schedule) Running(key TaskKey) bool { return s.running[key] }

// Room returns for how many more data groups a task can start. It leaves two slots free, one for
// group 0 and one for the plan.
func (s *Schedule) Room() int { return max(maxTasks-2-len(s.running), 0) }
