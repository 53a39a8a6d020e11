package backup

import (
	"io"
	"os"
	"path/filepath"

	"flotilla"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/kv"
	"flotilla/mvcc"
	"flotilla/mvcc/mvccwire"
	"flotilla/raft/wire"
	"flotilla/salvage"
)

// salvageMachines makes the machines of an offline save, one at a time. That of a keyspace needs a scratch directory.
type salvageMachines struct {
	parentDir string // where the scratch directory is made
	dir       string
	store     *mvcc.Store
}

func (m *salvageMachines) next(id flotilla.GroupID, kind string) (_ flotilla.StateMachine, err error) {
	m.discard()
	switch kind {
	case "":
		return kv.New(), nil
	case mvccwire.Kind:
		if m.dir, err = os.MkdirTemp(m.parentDir, "flotilla-scratch-"); err != nil {
			return nil, err
		}
		// A Store keeps a reserve for its node's log. Here that would refuse a save that fits.
		unlimited := func(string) (int64, error) { return 1 << 60, nil }
		if m.store, err = mvcc.Open(m.dir, mvcc.Options{NoSync: true, FreeSpace: unlimited}); err != nil {
			return nil, err
		}
		return m.store.Machine(id)
	}
	return nil, cmdline.Usagef("call salvage.Save from the program that has it")("this program has no state machine of kind %q", kind)
}

// discard removes the files of the last machine.
func (m *salvageMachines) discard() {
	if m.store != nil {
		m.store.Abandon()
	}
	_ = os.RemoveAll(m.dir) // what is left does not spoil the archive
	m.dir, m.store = "", nil
}

// keyspaceFiles lists the files of keyspaces in a data directory. Those set aside count too: their damage may lie in a part that
// the state does not need.
func keyspaceFiles(dir string, cluster wire.ClusterID) (states []salvage.Kept, err error) {
	files, err := mvcc.Files(filepath.Join(dir, flotilla.KeyspaceDir), cluster)
	for _, f := range files {
		k := salvage.Kept{Path: f.Path, Group: f.Group, Doubtful: f.Aside}
		k.Index, k.Term, k.Err = f.Applied()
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
