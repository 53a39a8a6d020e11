package machines

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"

	"flotilla/internal/host/config"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// errReleased is the fault of a replica whose machine was released so that its directory could be
// copied.
var errReleased = fmt.Errorf("its files were closed in order to copy them: %w", multiraft.ErrReopen)

// diskMachine is a program's DiskMachine as the engine sees it: a Sized machine whose Close erases
// its state, like that of a keyspace. It also counts the uses of the program's machine, because the
// engine does not wait for every Frozen before it closes or replaces a machine.
//
// Invariants:
//   - The program's machine is called only during a use, or by release when no use is left.
//   - No use begins once release has been called.
type diskMachine struct {
	registry *Registry
	id       wire.GroupID
	// program is nil if Open has failed. Such a machine is only there to be closed.
	program config.DiskMachine
	applied wire.Index
	// isMarkedUsed belongs to Apply and Restore, which never run at the same time.
	isMarkedUsed bool

	mu struct {
		sync.Mutex
		uses      int
		isRetired bool
	}
	// idle is closed when the machine is retired and has no use left.
	idle        chan struct{}
	releaseOnce sync.Once
}

// beginUse fails if the machine is retired. Otherwise the caller must call endUse.
func (m *diskMachine) beginUse() error {
	m.mu.Lock()
	isRetired := m.mu.isRetired
	if !isRetired {
		m.mu.uses++
	}
	m.mu.Unlock()

	if isRetired {
		// The replica may have been starting when its machine was released. A query's error would
		// not make it start again.
		m.registry.reopenIfCurrent(m)
		return errReleased
	}
	return nil
}

func (m *diskMachine) endUse() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.uses--
	if m.mu.isRetired && m.mu.uses == 0 {
		close(m.idle)
	}
}

// awaitIdle retires the machine, and waits until its last use has ended.
func (m *diskMachine) awaitIdle(ctx context.Context) error {
	m.mu.Lock()
	isIdle := m.mu.uses == 0
	if isIdle && !m.mu.isRetired {
		close(m.idle)
	}
	m.mu.isRetired = true
	m.mu.Unlock()
	if isIdle {
		return nil
	}

	select {
	case <-m.idle:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("the state machine of group %d is still in use: %w", m.id, context.Cause(ctx))
	}
}

// release calls the Release of the program's machine, unless it has done so before. awaitIdle must
// have succeeded.
func (m *diskMachine) release() (err error) {
	m.releaseOnce.Do(func() {
		if m.program != nil {
			err = m.registry.callMachine(m.id, "Release", m.program.Release)
		}
	})
	return err
}

// use runs call as one use of the program's machine.
func use[T any](m *diskMachine, call func() (T, error)) (result T, _ error) {
	if err := m.beginUse(); err != nil {
		return result, err
	}
	defer m.endUse()
	return call()
}

// detach copies an answer before the use ends. It may be part of the state, such as a memory map
// that Release removes, and the engine makes its own copy only afterwards.
func detach(answer []byte, err error) ([]byte, error) { return bytes.Clone(answer), err }

// detachAll is detach for the results of Apply.
func detachAll(results [][]byte) [][]byte {
	results = slices.Clone(results)
	for i := range results {
		results[i] = bytes.Clone(results[i])
	}
	return results
}

// markUsed precedes each change of the state.
func (m *diskMachine) markUsed() error {
	if m.isMarkedUsed {
		return nil
	}
	// If the kind has kept its state in files of its own before, those are outdated from now on.
	ownership := machinestate.OwnershipIn(m.registry.dir.Config.Dir)
	if err := errors.Join(m.registry.directories.MarkUsed(m.id), ownership.Release(m.id)); err != nil {
		return fmt.Errorf("%w: %w", multiraft.ErrReopen, err)
	}
	m.isMarkedUsed = true
	return nil
}

// Applied implements Durable.
func (m *diskMachine) Applied() wire.Index { return m.applied }

// Apply implements StateMachine.
func (m *diskMachine) Apply(batch []multiraft.Command) ([][]byte, error) {
	return use(m, func() ([][]byte, error) {
		if err := m.markUsed(); err != nil {
			return nil, err
		}
		results, err := m.program.Apply(batch)
		return detachAll(results), err
	})
}

// Query implements StateMachine.
func (m *diskMachine) Query(request []byte) ([]byte, error) {
	return use(m, func() ([]byte, error) { return detach(m.program.Query(request)) })
}

// Restore implements Snapshotter.
func (m *diskMachine) Restore(at wire.Index, state io.Reader) error {
	if err := m.beginUse(); err != nil {
		return err
	}
	defer m.endUse()
	if err := m.markUsed(); err != nil {
		return err
	}
	return m.program.Restore(at, state)
}

// Freeze implements Snapshotter.
func (m *diskMachine) Freeze() (multiraft.Frozen, error) { return m.freezeWith(m.program.Freeze) }

// freezeWith calls freeze, and makes its result a use that lasts until it is closed.
func (m *diskMachine) freezeWith(freeze func() (multiraft.Frozen, error)) (multiraft.Frozen, error) {
	return use(m, func() (multiraft.Frozen, error) {
		frozen, err := freeze()
		if err != nil || frozen == nil {
			return nil, err
		}
		m.mu.Lock()
		defer m.mu.Unlock()
		m.mu.uses++
		return frozenUse{frozen, m}, nil
	})
}

type frozenUse struct {
	multiraft.Frozen
	machine *diskMachine
}

func (f frozenUse) Close() error {
	defer f.machine.endUse()
	return f.Frozen.Close()
}

// StateSize implements Sized. The engine calls it once for each snapshot, in the goroutine that
// runs the machine.
func (m *diskMachine) StateSize() int64 { return m.registry.directories.Size(m.id) }

// Progress implements multiraft.Progressor. To the engine, no counter is the same as no method.
func (m *diskMachine) Progress() *atomic.Uint64 {
	progressor, is := m.program.(multiraft.Progressor)
	if !is || m.beginUse() != nil {
		return nil
	}
	defer m.endUse()
	return progressor.Progress()
}

// Close erases the directory. The engine calls it when the replica is removed, before it drops
// the log.
func (m *diskMachine) Close() error { return m.registry.eraseDirectory(m.id) }

// ExpectsReplacement implements multiraft.Replaceable.
func (*diskMachine) ExpectsReplacement() {}

// forEngine returns m with those optional methods that the program's machine has. The engine finds
// them by type assertions, so each combination needs a type.
func (m *diskMachine) forEngine() StateMachine {
	_, isConcurrent := m.program.(ConcurrentQuerier)
	_, takesContext := m.program.(ContextQuerier)
	_, isComparable := m.program.(Comparable)
	concurrent, withContext, compare := concurrentQueries{m}, contextQueries{m}, comparisons{m}
	switch {
	case takesContext && isComparable:
		return struct {
			*diskMachine
			concurrentQueries
			contextQueries
			comparisons
		}{m, concurrent, withContext, compare}
	case takesContext:
		return struct {
			*diskMachine
			concurrentQueries
			contextQueries
		}{m, concurrent, withContext}
	case isConcurrent && isComparable:
		return struct {
			*diskMachine
			concurrentQueries
			comparisons
		}{m, concurrent, compare}
	case isConcurrent:
		return struct {
			*diskMachine
			concurrentQueries
		}{m, concurrent}
	case isComparable:
		return struct {
			*diskMachine
			comparisons
		}{m, compare}
	}
	return m
}

// Each of these types has one optional method of a diskMachine.
type (
	concurrentQueries struct{ m *diskMachine }
	contextQueries    struct{ m *diskMachine }
	comparisons       struct{ m *diskMachine }
)

func (q concurrentQueries) QueryConcurrent(request []byte) ([]byte, error) {
	return use(q.m, func() ([]byte, error) {
		return detach(q.m.program.(ConcurrentQuerier).QueryConcurrent(request))
	})
}

func (q contextQueries) QueryContext(ctx context.Context, request []byte) ([]byte, error) {
	return use(q.m, func() ([]byte, error) {
		return q.m.program.(ContextQuerier).QueryContext(ctx, request)
	})
}

func (c comparisons) FreezeToCompare() (state multiraft.Frozen, format string, err error) {
	state, err = c.m.freezeWith(func() (frozen multiraft.Frozen, err error) {
		frozen, format, err = c.m.program.(Comparable).FreezeToCompare()
		return frozen, err
	})
	return state, format, err
}
