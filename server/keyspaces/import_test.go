package keyspaces_test

import (
	"bytes"
	"errors"
	"testing"
	"testing/synctest"

	"flotilla/internal/format/state"
	"flotilla/mvcc/etcdfile"
	"flotilla/server/etcd/etcdtest"
)

func TestAnImportKeepsAuth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stream bytes.Buffer
		w := state.NewWriter(&stream, state.Head{Revision: 1, Auth: state.Auth{Revision: 3, Enabled: true}})
		must(t, errors.Join(w.User(state.User{Name: state.Root, Roles: []string{state.Root}}), w.Close()))
		db, err := etcdfile.FromState(t.Context(), &stream, t.TempDir())
		must(t, err)
		defer db.Close()

		n := etcdtest.Simulate(t, etcdtest.Options{Nodes: 1}).Node(1)
		imported, err := n.Host.Admin().ImportKeyspace(t.Context(), "users", db, 0)
		must(t, err)
		if s := n.Keyspaces.Store().Lookup(imported.Group).Summary(); !s.AuthEnabled || s.AuthRevision != 3 {
			t.Errorf("%+v", s)
		}
	})
}
