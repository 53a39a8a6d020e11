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
// command that the task has proposed. After a failure, no task with the same Key starts for a
// while. That time is the backoff.
type Task struct {
	Key TaskKey
	// What describes the task in the event StepFailed, which reports a failure.
	What    string
	Actions []Action

	backoff time.Duration // how long the key is blocked after a failure
	// maxBackoff, if set, makes the backoff double with each further failure, up to this bound.
	maxBackoff time.Duration
	// refusalError turns group 0's refusal of a command into an error. If it is nil, no refusal
	// counts as an error.
	refusalError func(catalog.Outcome) error
}

func groupTask(id wire.GroupID, what string, actions ...Action) Task {
	return Task{Key: TaskKey{Group: id}, What: what, Actions: actions, backoff: backoffAfterError}
}

// Stops reports whether the result of an action ends the task, and with what error. err is the
// action's error. r is group 0's result if the action is a Propose, and zero otherwise. A refusal
// by group 0 ends the task, but counts as an error only if t.refusalError returns one.
func (t *Task) Stops(r catalog.Result, err error) (bool, error) {
	if err == nil && r.Outcome.Refused() && t.refusalError != nil {
		return true, t.refusalError(r.Outcome)
	}
	return err != nil || r.Outcome.Refused(), err
}

// TaskKey names what a task works on. That is one group, or the planning of where replicas should
// be (taskPlan), or the replacement of this node's disk (taskReplace), or the removal of a dead
// member (taskRemoveDead). Only one task runs per key.
type TaskKey struct {
	Group wire.GroupID
	kind  taskKind
}

type taskKind uint8

const (
	taskGroup taskKind = iota
	taskPlan
	taskReplace
	taskRemoveDead
)

// PlanKey returns the key of the task that proposes placements.
func PlanKey() TaskKey { return TaskKey{kind: taskPlan} }

// Action is one step of a task. An action that calls the Engine applies to the group in the
// task's key.
type Action interface{ action() }

type (
	// CreateReplica creates this node's replica of the group, with Engine.Create.
	CreateReplica struct{ Group *catalog.Group }
	// ConfirmQuorum fails unless a member shows that the group has a quorum, with
	// Config.ConfirmQuorum.
	ConfirmQuorum struct{}
	// RemoveReplica removes this node's replica of the group, with Engine.Remove.
	RemoveReplica struct{}
	// Barrier commits an empty entry in the group and waits until it is applied, with
	// Engine.Barrier.
	Barrier struct{}
	// ChangeMembers changes the group's members, with Engine.Change.
	ChangeMembers struct{ Set wire.ChangeSet }
	// Transfer hands the group's leadership to the node To, with Engine.Transfer.
	Transfer struct{ To wire.NodeID }
	// Propose proposes a command to group 0, with Meta.ProposeMeta.
	Propose struct{ Command catalog.Change }
	// PlaceAll proposes several placements, which are commands that say on which nodes a group is
	// wanted. It proposes them concurrently, so that they share log entries and disk writes. Their
	// order does not matter, and a refusal is ignored.
	PlaceAll struct {
		From     *catalog.View // the catalog on which they were planned
		Commands []catalog.PlaceGroup
	}
	// Relieve is a PlaceAll that carries out one round of rebalancing the nodes' load.
	// Relief.Shifts says by how much the round changes each node's numbers of replicas and leaders.
	// Whether or not the action succeeds, the steward records those shifts, so that later plans do
	// not undo them.
	Relieve struct {
		PlaceAll
		Relief *placement.Relief
	}
	// ReplaceDisk asks the cluster to accept a new data directory for this node, with
	// Config.Replace.
	ReplaceDisk struct{}
)

func (CreateReplica) action() {}
func (ConfirmQuorum) action() {}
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

// Room returns how many more tasks for data groups can start. It leaves two of the maxTasks slots
// free: one for group 0, and one for the task with PlanKey.
func (s *Schedule) Room() int { return max(maxTasks-2-len(s.running), 0) }
