//go:build integration

package keyspaces_test

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/internal/testutil/admintest"
	"flotilla/server/etcd/etcdtest"
)

func TestAReplicaThatCannotBeReadIsSkipped(t *testing.T) {
	for service, use := range map[string]func(context.Context, *flotilla.Host) (any, error){
		"keyspace.export": func(ctx context.Context, h *flotilla.Host) (any, error) {
			return h.Admin().ExportKeyspace(ctx, "a", io.Discard)
		},
		"keyspace.export.remains": func(ctx context.Context, h *flotilla.Host) (any, error) {
			return admintest.Of(h).Lifecycle.ExportRemains(ctx, "a", io.Discard)
		},
		"keyspace.copy": func(ctx context.Context, h *flotilla.Host) (any, error) {
			return admintest.Of(h).Lifecycle.Copy(ctx, "a", "b", 0)
		},
		"keyspace.hash": func(ctx context.Context, h *flotilla.Host) (any, error) {
			return h.Admin().HashKeyspace(ctx, "a")
		},
	} {
		t.Run(service, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3})
				c.Create("a")
				time.Sleep(5 * time.Second) // all replicas start and catch up
				unreadable := func(context.Context, flotilla.NodeID, []byte) ([]byte, error) {
					return nil, &flotilla.Error{Code: flotilla.CodeStorage}
				}
				c.Node(1).Host.Handle(service, unreadable)
				c.Node(2).Host.Handle(service, unreadable)
				if _, err := use(t.Context(), c.Node(1).Host); err != nil {
					t.Error(err)
				}
			})
		})
	}
}
