package multiraft

import (
	"cmp"
	"context"
	"errors"
	"io"

	"flotilla/raft/wire"
)

// Comparable is a state machine whose replicas can be compared with each other.
type Comparable interface {
	StateMachine
	// FreezeToCompare returns a view of the current state that later calls do not change, and the
	// name of the format in which it is written. It must be cheap and change nothing. If it or the
	// returned Frozen fails or panics, only the Sample fails, and the replica stays in service.
	FreezeToCompare() (state Frozen, format string, err error)
}

// Sample is the state of one replica at one log index, which is being written to an io.Writer. It
// serves to compare the replicas of a group, for which all must give their state at the same index.
//
// Each replica applies the log in batches of its own, so replicas rarely stop at the same index.
// But all of them pass the same entries, and an empty entry can serve as a common mark:
//   - The caller calls Engine.Sample on each node, with the same value for the argument after.
//   - It then appends an empty entry with Barrier. Nodes of every version can apply such an entry.
//   - On each node, the applier, which is the goroutine that runs the machine, ends its batch at
//     the first entry without commands beyond that index. It freezes the machine there (sampleAt),
//     and another goroutine writes the frozen state.
//
// A sample that was begun too late misses the entry, and is taken at a later one. Its Result then
// has another index.
//
// An engine has at most one waiting sample, in Engine.sampling. The goroutine that removes it from
// there must make sure that finish is called.
type Sample struct {
	g     *group
	after wire.Index
	to    io.Writer
	done  chan struct{}

	// These are the result. They are set before done is closed.
	index  wire.Index
	format string
	err    error
}

// LastCommand returns the index at which the state of group id's machine last changed. That is the
// index of its last command, or of a snapshot that it has restored since. ok is false if there is
// no replica, or its machine is not Comparable. LastCommand does not wake a sleeping group.
func (e *Engine) LastCommand(id wire.GroupID) (index wire.Index, ok bool) {
	g := e.lookup(id)
	if g == nil {
		return 0, false
	}
	_, ok = g.machine.(Comparable)
	return wire.Index(g.apply.lastCommand.Load()), ok
}

// Sample writes a state of group id to w: the state at the first entry without commands whose index
// is greater than after. Another goroutine does the writing, while the machine continues. ctx ends
// the wait for that entry, and an error of w ends the writing. Sample does not wake a
// sleeping group.
func (e *Engine) Sample(ctx context.Context, id wire.GroupID, after wire.Index, w io.Writer) (*Sample, error) {
	g, err := e.servingGroup(id)
	if err != nil {
		return nil, err
	}
	if _, ok := g.machine.(Comparable); !ok {
		return nil, g.errorf(wire.CodeBadRequest, "its state machine cannot be compared")
	}

	s := &Sample{g: g, after: after, to: w, done: make(chan struct{})}
	if !e.sampling.CompareAndSwap(nil, s) {
		return nil, g.errorf(wire.CodeOverloaded, "another hash sample is pending on this node")
	}

	context.AfterFunc(ctx, func() {
		if e.sampling.CompareAndSwap(s, nil) {
			s.finish(context.Cause(ctx))
		}
	})
	return s, nil
}

// Done is closed when the sample has ended, and its writer is no longer used.
func (s *Sample) Done() <-chan struct{} { return s.done }

// Result returns the index and format of the state that was written. If err is not nil, the written
// bytes must be discarded. Call Result after Done is closed.
func (s *Sample) Result() (index wire.Index, format string, err error) {
	return s.index, s.format, s.err
}

// InService reports whether the sampled replica is still in service. If that replica has been
// replaced by a new one on this node, it returns false.
func (s *Sample) InService() bool { return s.g.fault.Load() == nil }

// Quarantine takes the sampled replica out of service. A new replica that has replaced it on this
// node is not affected.
func (s *Sample) Quarantine(cause error) { s.g.quarantine(cause) }

func (s *Sample) finish(err error) {
	s.to, s.err = nil, err
	close(s.done)
}

// sampleAt freezes g's machine if a sample waits for the entry at index. That entry has no
// commands, and is the last of the applier's batch. sampleAt returns an error only if applying the
// batch fails. An error of the sample goes to its Result.
func (a *applier) sampleAt(g *group, index wire.Index) error {
	s := a.e.sampling.Load()
	if s == nil || s.g != g || index <= s.after {
		return nil
	}
	// Apply the batch, so that the machine is at index. Then claim the sample, unless its context
	// has ended meanwhile.
	if err := a.flush(g); err != nil || !a.e.sampling.CompareAndSwap(s, nil) {
		return err
	}

	var frozen Frozen
	err := a.e.callIsolated(g.id, "FreezeToCompare", func(*machineCall) (err error) {
		frozen, s.format, err = g.machine.(Comparable).FreezeToCompare()
		return err
	})
	s.index = index
	if err != nil || frozen == nil {
		s.finish(cmp.Or(err, errNotFrozen))
		return nil
	}
	started := a.e.appliers.spawn(func() { s.finish(s.write(frozen)) })
	if !started {
		s.finish(errors.Join(errStopped, a.e.closeFrozen(g, frozen)))
	}
	return nil
}

// write writes and closes the frozen state.
func (s *Sample) write(frozen Frozen) error {
	g := s.g
	to := &snapshotWriter{to: s.to, g: g, call: new(machineCall)}
	counted := int64(0)
	err := g.e.callIsolated(g.id, methodWriteTo, func(c *machineCall) (err error) {
		// The engine times the calls of a machine, to detect one that is stuck. Stop the timing of
		// this call: nothing waits for a sample, so a slow one must not make the replica count
		// as stuck.
		c.pause()
		counted, err = frozen.WriteTo(to)
		return err
	})
	return errors.Join(to.finish(counted, err), g.e.closeFrozen(g, frozen), g.e.stopReason(g))
}
