//go:build integration

package keyspaces_test

import (
	"bytes"
	"errors"
	"testing"

	"flotilla"
	"flotilla/internal/format/level"
	"flotilla/internal/testutil/testenv"
	"flotilla/mvcc/etcdfile"
	"flotilla/mvcc/state"
	"flotilla/server/etcd/etcdtest"
)

func TestAnImportWithUsersPassesTheUpgradeGateFirst(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var stream bytes.Buffer
		w := state.NewWriter(&stream, state.Head{Revision: 1, Auth: state.Auth{Revision: 3, Enabled: true}})
		must(t, errors.Join(w.User(state.User{Name: state.Root, Roles: []string{state.Root}}), w.Close()))
		db, err := etcdfile.FromState(t.Context(), &stream, t.TempDir())
		must(t, err)
		defer db.Close()

		c := etcdtest.Simulate(withTopLevel{t, level.Keyspaces}, etcdtest.Options{Nodes: 1})
		_, err = c.Node(1).Host.Admin().ImportKeyspace(t.Context(), "users", db, 0)
		if e, _ := errors.AsType[*flotilla.Error](err); e == nil || e.Code != flotilla.CodeConflict {
			t.Fatalf("before the gate: %v", err)
		}

		_, _ = db.Seek(0, 0)
		n := etcdtest.Simulate(withTopLevel{t, level.Tenants}, etcdtest.Options{Nodes: 1}).Node(1)
		imported, err := n.Host.Admin().ImportKeyspace(t.Context(), "users", db, 0)
		if err != nil || !n.Host.View().Upgraded {
			t.Fatalf("the import: %v; the gate is passed: %t", err, n.Host.View().Upgraded)
		}
		if s := n.Keyspaces.Store().Lookup(imported.Group).Summary(); !s.AuthEnabled || s.AuthRevision != 3 {
			t.Errorf("%+v", s)
		}
	})
}
