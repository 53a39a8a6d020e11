package multiraft

import (
	"errors"
	"fmt"
	"time"
)

// The workers and the log writer count as dead after deadElections election timeouts without a
// response, and never before minDead. A supervisor restarts a dead node, and one slow sync is no
// reason for that.
const (
	deadElections = 3
	minDead       = 3 * time.Second
)

var errLogFull = errors.New("the disk has no space for the log")

// sinceTick is the time that has passed since the given tick. Unlike the clock, ticks do not jump
// when the time is set or the process is suspended.
func (e *Engine) sinceTick(tick int64) time.Duration {
	return time.Duration(e.ticks.Load()-tick) * e.cfg.Heartbeat
}

// overdueError returns an error if a write is in progress and has taken longer than limit.
func (l *logWriter) overdueError(limit time.Duration) error {
	if !l.inStoreCall.Load() {
		return nil
	}
	if d := l.e.sinceTick(l.storeCallTick.Load()); d > limit {
		return fmt.Errorf("the disk has not finished a write to the log for %v", d)
	}
	return nil
}

// Alive returns nil while the workers and the log writer respond, and otherwise says which does
// not. The result does not depend on peers. A full disk does not make it fail either, because such
// a disk answers promptly, with an error.
func (e *Engine) Alive() error {
	if err := e.Err(); err != nil {
		return err
	}
	limit := max(deadElections*e.cfg.ElectionTimeout, minDead)
	if err := e.log.overdueError(limit); err != nil {
		return err
	}
	for _, w := range e.workers {
		if d := e.sinceTick(w.lastTick.Load()); d > limit {
			return fmt.Errorf("worker %d of the loop has not responded for %v", w.number, d)
		}
	}
	return nil
}

// DiskErr returns why the disk holds replicas back, nil if it does not: a write to the log has
// taken more than an election timeout, or the log or a state machine has no space. It clears when
// the disk works again.
func (e *Engine) DiskErr() error {
	for g := range e.outOfSpaceGroups.Range {
		if err := g.(*group).diskErr(); err != nil {
			return err
		}
	}
	return e.logErr()
}

// diskErr is DiskErr for one replica.
func (g *group) diskErr() error { return g.diskErrWithin(g.e.cfg.ElectionTimeout) }

// diskErrWithin is diskErr for a caller who allows a write to the log the given time.
func (g *group) diskErrWithin(writeLimit time.Duration) error {
	if g.logFull() {
		return errLogFull
	}
	if g.noSpace.Load() && g.fault.Load() == nil {
		return fmt.Errorf("the disk has no space for the state machine of group %d", g.id)
	}
	return g.e.log.overdueError(writeLimit)
}

// logErr is DiskErr for the log alone.
func (e *Engine) logErr() error {
	if e.diskFull.Load() {
		return errLogFull
	}
	return e.log.overdueError(e.cfg.ElectionTimeout)
}
