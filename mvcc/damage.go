package mvcc

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"syscall"

	"flotilla"
	"flotilla/internal/diskspace"
	"flotilla/mvcc/internal/tree"
	"flotilla/mvcc/state"
)

// A bad read is judged in two steps, so that a passing error costs no rebuild. The first only ends the machine, and leaves a doubt
// with the Store. The node then makes the machine again (flotilla.ErrReopen), and load reads the doubted place once more. If it is
// intact, the machine goes on from its file. If not, the file is set aside and the machine begins empty, so the node restores its
// snapshot and applies its log.

// fileError is an error of a file as others get it. It may reach a tenant, so its text has no path of the server.
type fileError struct {
	text   string
	causes []error
}

func (e *fileError) Error() string   { return e.text }
func (e *fileError) Unwrap() []error { return e.causes }

// discreet returns err without the path of the data directory in its text. errors.Is also finds each of marks in the result.
func (s *Store) discreet(err error, marks ...error) error {
	text := strings.ReplaceAll(err.Error(), s.dir, filepath.Base(s.dir))
	if parent := filepath.Dir(s.dir); len(parent) > 1 {
		text = strings.ReplaceAll(text, parent, ".")
	}
	return &fileError{text: text, causes: append(marks, err)}
}

// classify turns an error of a file into one that the node acts on, and that lets a reader try another replica. A lack of room or
// descriptors has the call repeated. Anything else has the machine made again. Errors that are not of a file pass unchanged.
func (m *Machine) classify(err error) error {
	code, marks := flotilla.CodeStorage, []error{flotilla.ErrReopen}
	switch {
	case err == nil || errors.As(err, new(*fileError)):
		return err
	case diskspace.Full(err) || errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE):
		err, marks = fmt.Errorf("%w: %w", flotilla.ErrNoSpace, err), nil
	case errors.Is(err, tree.ErrDamaged):
		code, marks = flotilla.CodeQuarantined, append(marks, flotilla.ErrDamaged)
	case !errors.As(err, new(syscall.Errno)) && !errors.As(err, new(*fs.PathError)):
		return err
	}
	return &flotilla.Error{Code: code, Group: m.group, Cause: m.store.discreet(err, marks...)}
}

// judge is classify for an error of f. If f is the machine's file and is damaged, the machine ends.
func (m *Machine) judge(f *tree.File, err error) error {
	judged := m.classify(err)
	if errors.Is(err, tree.ErrDamaged) {
		m.end(f, judged)
	}
	return judged
}

// end makes the machine serve no more because of its file f, and tells the node. It does nothing if the machine has ended already
// or has another file by now.
func (m *Machine) end(f *tree.File, why error) {
	m.mu.Lock()
	current := m.err == nil && f == m.view.Load().data.Stored.File
	if current {
		m.store.setDoubt(m.group, why)
		m.failLocked(why)
	}
	m.mu.Unlock()
	if !current {
		return
	}
	m.store.options.Logger.Error("a keyspace's file has failed: it is checked, and rebuilt if it is damaged", "group", m.group, "file", m.path(), "error", why)
	if tell := m.store.options.Damaged; tell != nil {
		tell(m.group, why)
	}
}

// setDoubt notes why the file of g is in doubt, or with nil that it no longer is.
func (s *Store) setDoubt(g flotilla.GroupID, why error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if delete(s.doubts, g); why != nil {
		s.doubts[g] = why
	}
}

func (s *Store) doubt(g flotilla.GroupID) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.doubts[g]
}

// load makes the first view from the file's header. Without a file that is intact and its own, the machine begins empty. The caller
// holds Store.making.
func (m *Machine) load() error {
	s, own := m.store, &name{m.store.cluster, m.group}
	if err := removeFile(m.newPath()); err != nil {
		return err
	}
	doubt := s.doubt(m.group)
	v, err := m.readFile(*own, doubt)
	foreign, isForeign := errors.AsType[*foreignError](err)
	switch {
	case isForeign:
		err = s.setAsideForeign(foreign, v.applied)
		v = nil
	case errors.Is(err, syscall.EIO) && doubt == nil:
		s.setDoubt(m.group, err) // the next attempt decides
	case errors.Is(err, tree.ErrDamaged):
		v, err = nil, s.setAsideDamaged(m.group, err)
	case errors.Is(err, fs.ErrNotExist):
		v, err = nil, nil
	}
	if err != nil {
		return err
	}
	if v == nil {
		v = &view{head: head{Head: state.Head{Revision: 1, Compacted: -1}, name: own}}
	}
	// If the view has another name than m.stored, the next flush writes it. Attach has that done at once.
	if m.stored = v.head; v.name == nil || *v.name != *own && own.cluster != (name{}).cluster {
		v.name, m.nameless = own, true
	}
	m.view.Store(v)
	s.setDoubt(m.group, nil)
	return nil
}

// readFile returns the view that the file holds. With a *foreignError, it returns that of the foreign file.
func (m *Machine) readFile(own name, doubt error) (*view, error) {
	stored, note, err := m.store.pool.Load(m.path())
	if err != nil {
		return nil, err
	}
	stored.File.BeginRead = m.beginRead
	v := &view{data: tree.Map{Stored: stored}}
	if v.head, v.sweep, err = readNote(note); err != nil {
		return nil, err
	}
	if err := v.name.check(m.path(), own); err != nil || doubt == nil {
		return v, err
	}
	if err := tree.Recheck(m.path(), doubt); err != nil {
		return nil, err
	}
	return v, m.store.syncDir(m.store.dir) // it may be this that has failed
}
