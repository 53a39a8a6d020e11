//go:build integration

package etcd_test

import (
	"bytes"
	"io"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/client"
	"flotilla/internal/operator/keyspacerestore"
	"flotilla/server/backup"
	"flotilla/server/etcd/etcdtest"
	"flotilla/snapshotstream/archive"
)

// restoreFrom does what "keyspace restore NAME --from FILE --yes" does, for each name in turn.
func (c namedKeyspaces) restoreFrom(path string, names ...string) {
	native := c.Client()
	for _, name := range names {
		saved := mustValue(archive.NewReader(bytes.NewReader(mustValue(os.ReadFile(path)))))
		id, _ := saved.Catalog().Keyspace(name)
		state := mustValue(saved.Next())
		for state.Group != id {
			state = mustValue(saved.Next())
		}
		mustValue(keyspacerestore.Keyspace(c.t.Context(), native, keyspacerestore.Request{
			Name:          name,
			Options:       client.RestoreOptions{State: true, Replace: true},
			Source:        keyspacerestore.FromArchive(saved, id),
			Timeout:       time.Minute,
			Confirm:       func(bool) error { return nil },
			ConfirmAccess: func(backup.Terms) error { return nil },
			Data:          func() io.Reader { return state },
		}))
	}
}

// The keyspaces "home" and "other" trust the two ends of a chain of three CAs.
func TestARestoreMovesNoClientOfALongChain(t *testing.T) {
	for name, homeEnd := range map[string]int{"home trusts the root": 0, "home trusts the lowest": 1} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				root := etcdtest.NewAuthority(t, "root")
				lowest := root.Intermediate("between").Intermediate("lowest")
				ends := []*etcdtest.Authority{root, lowest}
				source := asNamed(t, etcdtest.Simulate(t, etcdtest.Options{TLS: true}))
				source.add("home", "other")
				source.Trust("home", ends[homeEnd])
				source.Trust("other", ends[1-homeEnd])
				app := source.ForeignTLS(lowest, "app")
				source.wantKeyspace(app, "", "", "home")
				f, path := createArchive(t, source.Cluster)
				mustValue(source.Client().Save(t.Context(), f, nil))

				inOrder := asNamed(t, source.Beside(etcdtest.Options{TLS: true}))
				inOrder.restoreFrom(path, "home", "other")
				inOrder.wantKeyspace(app, "", "", "home")

				reversed := asNamed(t, source.Beside(etcdtest.Options{TLS: true}))
				reversed.restoreFrom(path, "other")
				reversed.wantKeyspace(app, "", "", "")
				reversed.wantKeyspace(app, "other.etcd.test", "", "other")
				reversed.restoreFrom(path, "home")
				reversed.wantKeyspace(app, "", "", "")
				if homeEnd == 1 {
					// A client whose chain leaves no room for the other CA needs no step.
					reversed.wantKeyspace(source.ForeignTLS(root.Intermediate("sibling"), "app"), "", "", "other")
				}
				must(t, reversed.admin.MoveClients(t.Context(), "home", ends[homeEnd].Certificate))
				reversed.wantKeyspace(app, "", "", "home")
				must(t, reversed.admin.MoveClients(t.Context(), "other", ends[1-homeEnd].Certificate))
				// Of two choices, the one for the lower CA wins.
				reversed.wantKeyspace(app, "", "", [...]string{"other", "home"}[homeEnd])
			})
		})
	}
}
