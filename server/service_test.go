package server

import (
	"path/filepath"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla"
	"flotilla/examples/counter"
)

func TestAServiceOpensAgainWithItsRegistry(t *testing.T) {
	t.Parallel()
	dir, registry := t.TempDir(), prometheus.NewRegistry()
	for range 2 {
		node, err := Open(t.Context(), flotilla.Config{
			NodeID: 1, Bootstrap: true, Listen: "127.0.0.1:0", NewMachine: counter.New,
			Dir: filepath.Join(dir, "data"), CADir: filepath.Join(dir, "ca"),
		}, Config{Registerer: registry})
		orFatal(t, err)
		open, _ := registry.Gather()
		orFatal(t, node.Close(t.Context()))
		if closed, _ := registry.Gather(); len(open) == 0 || len(closed) > 0 {
			t.Fatalf("%d metrics while the node is open, and %d afterwards", len(open), len(closed))
		}
	}
}
