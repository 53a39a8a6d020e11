package keyspaces_test

import (
	"bytes"
	"context"
	"errors"
	"testing"

	"flotilla"
	"flotilla/internal/upgrade"
	"flotilla/mvcc/etcdfile"
	"flotilla/mvcc/state"
	"flotilla/server/etcd/etcdtest"
)

func TestAnImportWithUsersPassesTheUpgradeGateFirst(t *testing.T) {
	t.Parallel()
	var stream bytes.Buffer
	w := state.NewWriter(&stream, state.Head{Revision: 1, Auth: state.Auth{Revision: 3, Enabled: true}})
	if err := errors.Join(w.User(state.User{Name: state.Root, Roles: []string{state.Root}}), w.Close()); err != nil {
		t.Fatal(err)
	}
	db, err := etcdfile.FromState(t.Context(), &stream, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	c := etcdtest.Start(t, etcdtest.Options{Nodes: 2})
	c.Node(1).Host.Handle(upgrade.Service, func(context.Context, flotilla.NodeID, []byte) ([]byte, error) {
		return nil, &flotilla.Error{Code: flotilla.CodeConflict} // as while a node holds the gate back
	})
	_, err = c.Node(1).Host.Admin().ImportKeyspace(t.Context(), "users", db, 0)
	if e, _ := errors.AsType[*flotilla.Error](err); e == nil || e.Code != flotilla.CodeConflict {
		t.Fatalf("before the gate: %v", err)
	}
	_, _ = db.Seek(0, 0)
	n := c.Node(2)
	made, err := n.Host.Admin().ImportKeyspace(t.Context(), "users", db, 0)
	if err != nil || !upgrade.Passed(n.Host) {
		t.Fatalf("the import: %v; the gate is passed: %t", err, upgrade.Passed(n.Host))
	}
	if s := n.Keyspaces.Store().Lookup(made.Group).Summary(); !s.AuthEnabled || s.AuthRevision != 3 {
		t.Errorf("%+v", s)
	}
}
