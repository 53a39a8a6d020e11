package clusterrestore

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"strings"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/kv"
	"flotilla/mvcc"
	"flotilla/raft/wire"
	"flotilla/salvage"
)

// ErrKind means that a group in the data directories has a kind of state machine that this program
// does not know. Only the program that defines that kind can rebuild the group.
var ErrKind = errors.New("this program has no state machine")

// AnyMachineVersion is the salvage.Config.MachineVersion that goes with Machines. Those are
// flotilla's own, so the versions of an embedder's machines do not concern them.
const AnyMachineVersion = math.MaxUint32

// Machines provides state machines to package salvage, which rebuilds the groups of a lost cluster
// from its data directories. salvage rebuilds one group at a time, each in a new machine, and never
// closes a machine.
//
// A keyspace's machine keeps its state on disk, so it gets a scratch directory. Next removes that
// of the previous machine, and the caller must call Discard after the last one.
type Machines struct {
	// Parent is the directory in which the scratch directories are made.
	Parent string
	dir    string
	store  *mvcc.Store
}

// Next discards the previous machine, and returns a new one of the given kind for group id. It can
// be used as salvage.Config.NewMachine.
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
		// An mvcc.Store normally leaves some disk space free for its node's log. There is no log
		// here, so tell it that the space is unlimited.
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

// KeyspaceFiles lists the files of keyspaces in a data directory. Each is described by a
// salvage.Kept, which is a state on disk from which package salvage can rebuild a group.
//
// The list includes the files that the node had set aside as damaged, because the damage may lie in
// a part that the state does not need. Those are marked as Doubtful, so that salvage uses them only
// if nothing else is as recent.
func KeyspaceFiles(dir string, cluster wire.ClusterID) (states []salvage.Kept, err error) {
	files, err := mvcc.Files(filepath.Join(dir, flotilla.KeyspaceDir), cluster)
	for _, f := range files {
		// If the cluster's id is lost, only its name shows that a file is another cluster's.
		if cluster == (wire.ClusterID{}) && strings.Contains(filepath.Base(f.Path), ".foreign-") {
			continue
		}
		k := salvage.Kept{Path: f.Path, Group: f.Group, Doubtful: f.Aside}
		k.Index, k.Term, k.Err = f.Applied()
		// Fix f at the index that was just read, so that Write and Rescue produce the state of that
		// index. Write fails on damage. Rescue writes as much as it can, and reports what is lost.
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
