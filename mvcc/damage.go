package mvcc

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"syscall"

	"flotilla"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/guard"
	"flotilla/mvcc/internal/tree"
)

// This file handles the failures of a keyspace's file. The keyspace's state machine (a Machine)
// keeps its data in that file, as a tree. The Store owns all machines of a node.
//
// A failed read may be transient, and rebuilding the file is expensive. So a failure is handled in
// two steps:
//   - First the machine only stops, and the Store records its file as suspect. The machine's error
//     wraps flotilla.ErrReopen, which asks the node to open the machine again.
//   - When the machine is reopened, the function load repeats the read that failed. If that part of
//     the tree is intact, the machine continues from its file.
//
// If it is still damaged, the file is set aside and the machine begins empty. The node then
// restores the machine from the replica's own snapshot, and applies its log. If there is no
// snapshot, the machine keeps reading the file that was set aside, and repairs it (repair.go).

// fileError is the form in which an error of a keyspace's file leaves this package. It may reach a
// client, so its text does not reveal where the server keeps its files.
type fileError struct {
	text   string
	causes []error
}

func (e *fileError) Error() string   { return e.text }
func (e *fileError) Unwrap() []error { return e.causes }

// hidePath returns err with the Store's directory shortened to its last element, and the parent of
// that directory to ".". The result wraps err and each of sentinels.
func (s *Store) hidePath(err error, sentinels ...error) error {
	text := strings.ReplaceAll(err.Error(), s.dir, filepath.Base(s.dir))
	if parent := filepath.Dir(s.dir); len(parent) > 1 {
		text = strings.ReplaceAll(text, parent, ".")
	}
	return &fileError{text: text, causes: append(sentinels, err)}
}

// classify turns an error of a file into a *flotilla.Error. Its code tells a caller that was
// reading to try another replica. Its cause tells the node what to do:
//   - ErrNoSpace, for a lack of disk space or file descriptors: repeat the call later.
//   - ErrReopen, for any other error of a file: open the machine again. If the file's content is
//     damaged, the cause wraps ErrDamaged too.
//
// Errors that do not come from a file are returned unchanged.
func (m *Machine) classify(err error) error {
	code := flotilla.CodeStorage
	sentinels := []error{flotilla.ErrReopen}
	switch {
	case err == nil || errors.As(err, new(*fileError)):
		// There is no error, or it has been classified already.
		return err
	case fileutil.IsDiskFull(err) || errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE):
		err = fmt.Errorf("%w: %w", flotilla.ErrNoSpace, err)
		sentinels = nil
	case errors.Is(err, tree.ErrDamaged):
		code = flotilla.CodeQuarantined
		sentinels = append(sentinels, flotilla.ErrDamaged)
	case !errors.As(err, new(syscall.Errno)) && !errors.As(err, new(*fs.PathError)):
		// The error does not come from the file system.
		return err
	}
	return &flotilla.Error{Code: code, Group: m.group, Cause: m.store.hidePath(err, sentinels...)}
}

// handleFileError returns classify(err) for an error of the file f. If f is damaged and is the
// machine's current file, it also stops the machine.
func (m *Machine) handleFileError(f *tree.File, err error) error {
	classified := m.classify(err)
	if errors.Is(err, tree.ErrDamaged) {
		m.stopForFile(f, classified)
	}
	return classified
}

// stopForFile stops the machine because of its file f, and notifies the node. It does nothing if
// the machine has stopped already or has another file by now.
func (m *Machine) stopForFile(f *tree.File, why error) {
	m.mu.Lock()
	// m.err is nil while the machine runs. The long expression is the file that it currently reads.
	current := m.err == nil && f == m.view.Load().data.Stored.File
	if current {
		m.store.setSuspect(m.group, why)
		m.failLocked(why)
	}
	m.mu.Unlock()
	if !current {
		return
	}
	m.store.options.Logger.Error("a keyspace's file has failed: it is checked, and rebuilt if it is damaged",
		"group", m.group, "file", m.path(), "error", why)
	if notify := m.store.options.Damaged; notify != nil {
		notify(m.group, why)
	}
}

// setSuspect records why the file of g may be damaged. A nil error clears the record.
func (s *Store) setSuspect(g flotilla.GroupID, why error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.suspects, g)
	if why != nil {
		s.suspects[g] = why
	}
}

func (s *Store) suspectReason(g flotilla.GroupID) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.suspects[g]
}

// guardPanic calls f, which works on the machine's file. work describes f for the report of a
// panic. If f panics, the state in memory may be inconsistent, so the machine stops. The file is
// then in the same condition as after a crash. So it is not marked as suspect, and the next start
// of the node uses it.
func (m *Machine) guardPanic(work string, f func() error) error {
	o := &m.store.options
	panicErr := o.Guard.Do(m.group, work, f)
	// Do returns f's own result unless f has panicked, which guard.Aborted detects.
	if !guard.Aborted(panicErr) {
		return panicErr
	}

	// Stopping the machine may panic again, so it runs under the guard too. Notify the node,
	// through the callback Damaged, only if this panic is the machine's first failure.
	wasRunning := false
	_ = o.Guard.Do(m.group, "closing the file", func() error {
		m.mu.Lock()
		defer m.mu.Unlock()
		wasRunning = m.err == nil
		if wasRunning {
			m.failLocked(&flotilla.Error{
				Code:  flotilla.CodeQuarantined,
				Group: m.group,
				Cause: panicErr,
			})
		}
		return nil
	})
	if wasRunning && o.Damaged != nil {
		o.Damaged(m.group, panicErr)
	}
	return m.failure()
}
