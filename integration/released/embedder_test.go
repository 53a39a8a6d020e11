package released_test

import (
	"path/filepath"
	"testing"

	"flotilla"
	"flotilla/integration/released"
	"flotilla/integration/versions"
	"flotilla/internal/testutil/testenv"
	"flotilla/salvage"
)

// TestReleasedEmbedderKeepsItsMachineVersion opens and restores the data of a program with a
// machine of its own. Today's program knows a later version of that machine, which must stay unused
// until the operator finalizes the upgrade.
func TestReleasedEmbedderKeepsItsMachineVersion(t *testing.T) {
	e := unpack(t, "0.8-embedder")
	simulate(t, "snapshot", e, func(w *world) { w.restoreCounter(w.Saved, released.SnapshotFile) })
	simulate(t, "directories", e, func(w *world) {
		archive := filepath.Join(w.TempDir(), "salvaged.snap")
		_, err := salvage.Save(w.ctx(), salvage.Config{
			Dirs:           nodeDirs,
			Archive:        archive,
			MachineVersion: w.laterVersion(),
			NewMachine: func(id flotilla.GroupID, _ string) (flotilla.StateMachine, error) {
				return w.newCounter(id), nil
			},
		})
		must(w.T, err)
		w.restoreCounter(w.Final, archive)
	})
	simulate(t, "open", e, func(w *world) {
		var hosts []*flotilla.Host
		for i, dir := range nodeDirs {
			hosts = append(hosts, w.startCounter(i+1, dir))
		}
		for _, h := range hosts {
			w.compareCounter(h, w.Final)
		}
		w.eventually(func() error { return hosts[0].Admin().FinalizeUpgrade(w.ctx()) })
		w.compareCounter(hosts[0], released.State{Counter: w.Final.Counter, MachineVersion: w.laterVersion()})
	})
}

func (w *world) laterVersion() uint32 { return w.Final.MachineVersion + 1 }

func (w *world) newCounter(flotilla.GroupID) flotilla.StateMachine {
	return &versions.Counter{Knows: w.laterVersion()}
}

func (w *world) startCounter(id int, dir string) *flotilla.Host {
	cfg := w.hostConfig(id, dir)
	cfg.CADir, cfg.NewMachine = released.CertDir(released.CA), w.newCounter
	versions.Declare(&cfg, w.laterVersion())
	h, err := flotilla.Open(w.ctx(), cfg)
	must(w.T, err)
	w.Cleanup(func() { testenv.NoError(w.T, h.Kill()) })
	return h
}

func (w *world) restoreCounter(want released.State, archive string) {
	dir := filepath.Join(w.TempDir(), "restored")
	_, err := flotilla.Restore(w.ctx(), flotilla.RestoreConfig{
		Archive: archive,
		Dir:     dir,
		CADir:   released.CertDir(released.CA),
		NodeID:  1,
		Nodes:   map[flotilla.NodeID]string{1: w.Peers[0]},
	})
	must(w.T, err)
	w.compareCounter(w.startCounter(1, dir), want)
}

func (w *world) compareCounter(h *flotilla.Host, want released.State) {
	w.Helper()
	w.awaitReady(h)
	var answer []byte
	w.eventually(func() (err error) {
		answer, err = h.Group(1).Query(w.ctx(), nil)
		return err
	})
	w.equal("the counter", want.Counter, string(answer))
	w.equal("the machine version", want.MachineVersion, h.MachineVersion())
}
