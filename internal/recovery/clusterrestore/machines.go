package clusterrestore

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"flotilla"
	"flotilla/kv"
	"flotilla/mvcc"
	"flotilla/mvcc/mvccwire"
	"flotilla/raft/wire"
	"flotilla/salvage"
)

// ErrKind says that data directories have a group that only another program can rebuild.
var ErrKind = errors.New("this program has no state machine")

// Machines makes the state machines in which package salvage rebuilds groups, one at a time. A
// keyspace's machine needs a scratch directory.
type Machines struct {
	// Parent is where the scratch directory is made.
	Parent string
	dir    string
	store  *mvcc.Store
}

// Next returns a new machine, and discards the previous one. It fits salvage.Config.NewMachine.
func (m *Machines) Next(id flotilla.GroupID, kind string) (_ flotilla.StateMachine, err error) {
	m.Discard()
	switch kind {
	case "":
		// The empty kind is the key-value store of package kv.
		return kv.New(), nil
	case mvccwire.Kind:
		m.dir, err = os.MkdirTemp(m.Parent, "flotilla-scratch-")
		if err != nil {
			return nil, err
		}
		// An mvcc.Store refuses to use the last of the disk, which it keeps for its node's log.
		// There is no log here, so report unlimited space.
		unlimited := func(string) (int64, error) { return 1 << 60, nil }
		m.store, err = mvcc.Open(m.dir, mvcc.Options{NoSync: true, FreeSpace: unlimited})
		if err != nil {
			return nil, err
		}
		return m.store.Machine(id)
	}
	return nil, fmt.Errorf("%w of kind %q", ErrKind, kind)
}

// Discard removes the files of the last machine.
func (m *Machines) Discard() {
	if m.store != nil {
		m.store.Abandon()
	}
	_ = os.RemoveAll(m.dir) // Leftover files do not affect the result.
	m.dir, m.store = "", nil
}

// KeyspaceFiles lists the files of keyspaces in a data directory, as states from which package
// salvage can rebuild groups. It includes the files that were set aside as damaged, and marks them
// as Doubtful, because the damage may lie in a part that the state does not need.
func KeyspaceFiles(dir string, cluster wire.ClusterID) (states []salvage.Kept, err error) {
	files, err := mvcc.Files(filepath.Join(dir, flotilla.KeyspaceDir), cluster)
	for _, f := range files {
		k := salvage.Kept{Path: f.Path, Group: f.Group, Doubtful: f.Aside}
		k.Index, k.Term, k.Err = f.Applied()
		// Tie f to the index that was just read, so that Write and Rescue produce the state of
		// that index.
		f = f.At(k.Index)
		k.Write = f.WriteState
		k.Rescue = func(w io.Writer, others []string) (salvage.Loss, error) {
			loss, err := f.Rescue(w, others)
			return salvage.Loss(loss), err
		}
		states = append(states, k)
	}
	return states, err
}
