package salvage_test

import (
	"bytes"
	"crypto/x509"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
	"flotilla/salvage"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/archive"
)

// commandLog is a machine whose state is its commands in a row.
type commandLog struct{ bytes.Buffer }

func (m *commandLog) Apply(batch []flotilla.Command) ([][]byte, error) {
	for _, c := range batch {
		m.Write(c.Data)
	}
	return nil, nil
}

func (m *commandLog) Query([]byte) ([]byte, error)     { return nil, nil }
func (m *commandLog) Freeze() (flotilla.Frozen, error) { return m, nil }
func (m *commandLog) Close() error                     { return nil }

func (m *commandLog) Restore(_ flotilla.Index, r io.Reader) error {
	_, err := m.ReadFrom(r)
	return err
}

var check = testenv.Must

// dirSpec describes a directory of a cluster of three nodes with one data group.
type dirSpec struct {
	node wire.NodeID
	// log has a word for each entry of group 1: a digit for the term, then the command. The command
	// "+" adds voter 4.
	log               string
	commit, compacted wire.Index
	// snapshot is a state of term 1 with one letter for each entry.
	snapshot string
	// corrupt is a text that gets damaged in every file that holds it.
	corrupt string
	// meta is a last entry of group 0 whose commit is not stored.
	meta              catalog.Change
	replaced, foreign bool
}

func entry(index int, term wire.Term, command []byte) wire.Entry {
	e := wire.Entry{Index: wire.Index(index), Term: term, Kind: wire.EntryData}
	e.Data = wire.AppendBytes(wire.AppendUint(wire.AppendArray(nil, 2), 1), command)
	if string(command) == "+" {
		set := wire.OneChange(wire.ChangePromote, 4)
		e.Kind, e.Data = wire.EntryChange, wire.AppendChangeSet(nil, &set)
	}
	return e
}

func (d dirSpec) updates() []wire.LogUpdate {
	meta := wire.LogUpdate{SetHardState: true, HardState: wire.HardState{Term: 1, Commit: 3}}
	for id := 1; id <= 3; id++ {
		meta.Entries = append(meta.Entries, entry(
			id,
			1,
			catalog.RegisterNode{ID: wire.NodeID(id), Generation: 7, Addr: "a:1"}.Append(nil),
		))
	}
	if d.meta != nil {
		meta.Entries = append(meta.Entries, entry(4, 1, d.meta.Append(nil)))
	}

	data := wire.LogUpdate{
		Group:        1,
		SetHardState: true,
		HardState:    wire.HardState{Term: 9, Commit: d.commit},
		CompactTo:    d.compacted,
	}
	for i, word := range strings.Fields(d.log) {
		data.Entries = append(data.Entries, entry(i+1, wire.Term(word[0]-'0'), []byte(word[1:])))
	}
	return []wire.LogUpdate{meta, data}
}

func (d dirSpec) make(t *testing.T) string {
	dir := t.TempDir()
	plan := bootstrap.Plan{
		Name:        "test",
		Authority:   &x509.Certificate{},
		Nodes:       map[wire.NodeID]string{1: "a:1", 2: "a:2", 3: "a:3"},
		Groups:      1,
		Replication: 3,
	}
	if d.foreign {
		plan.Name = "other"
	}

	birth := plan.Of(d.node)
	if !d.replaced {
		birth.Identity.Generation = 7
	}

	c, err := catalog.Open(filepath.Join(dir, "catalog.db"), catalog.Options{})
	check(t, err)
	check(t, c.Bootstrap(birth))
	check(t, c.Close())
	log, err := logstore.Open(logstore.Options{Dir: filepath.Join(dir, "log"), RotateBytes: 1 << 20})
	check(t, err)
	check(t, bootstrap.CreateLogs(log, d.node, birth.Groups))
	check(t, log.Commit(d.updates()))
	check(t, log.Close())
	if d.snapshot != "" {
		store, err := snapshotstream.Open(snapshotstream.Config{Dir: dir})
		check(t, err)
		w, err := store.Create(snapshotstream.State{
			Group:      1,
			Index:      wire.Index(len(d.snapshot)),
			Term:       1,
			Membership: birth.Groups[1].Origin,
		})
		check(t, err)
		_, err = io.WriteString(w, d.snapshot)
		check(t, err)
		_, err = w.Commit()
		check(t, err)
	}

	if d.corrupt != "" {
		for path, content := range files(t, dir) {
			check(t, os.WriteFile(
				path,
				[]byte(strings.ReplaceAll(content, d.corrupt, strings.Repeat("?", len(d.corrupt)))),
				0o600,
			))
		}
	}
	return dir
}

// files returns the content of each file below dir.
func files(t *testing.T, dir string) map[string]string {
	all := map[string]string{}
	check(t, filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		content, err := os.ReadFile(path)
		all[path] = string(content)
		return err
	}))
	return all
}

func config(t *testing.T, disks ...dirSpec) salvage.Config {
	cfg := salvage.Config{
		Archive:    filepath.Join(t.TempDir(), "archive"),
		NewMachine: func(flotilla.GroupID, string) (flotilla.StateMachine, error) { return &commandLog{}, nil },
	}
	for _, d := range disks {
		cfg.Dirs = append(cfg.Dirs, d.make(t))
	}
	return cfg
}

// saved returns group 1's state in an archive.
func saved(t *testing.T, path string) string {
	content, err := os.ReadFile(path)
	check(t, err)
	r, err := archive.NewReader(bytes.NewReader(content))
	check(t, err)
	g, err := r.Next()
	check(t, err)
	state, err := io.ReadAll(g)
	check(t, err)
	return string(state)
}
