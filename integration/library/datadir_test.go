package library_test

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"testing"

	"flotilla"
	"flotilla/internal/testutil/testenv"
)

// A data directory that the first start makes is durable under its name, at each new level: a power
// cut must not take the votes of a node away together with the name of its directory.
func TestDataDirectoryIsDurable(t *testing.T) {
	if dir := os.Getenv("FLOTILLA_TEST_DATA_DIR"); dir != "" {
		firstStart(t, dir)
		return
	}
	top := t.TempDir()
	env := []string{"FLOTILLA_TEST_DATA_DIR=" + filepath.Join(top, "deep", "node")}
	calls := testenv.Strace(t, env, "-y", "-e", "trace=fsync,fdatasync")
	for _, dir := range []string{top, filepath.Join(top, "deep"), filepath.Join(top, "deep", "node")} {
		// match no more than this, because "<unfinished ...>" follows if another thread interrupts
		if !bytes.Contains(calls, []byte("<"+dir+">")) {
			t.Errorf("%s was never synced", dir)
		}
	}
}

// idleMachine is never given a command or a query.
type idleMachine struct{ flotilla.StateMachine }

// firstStart opens a node of its own cluster and closes it without waiting for anything.
func firstStart(t *testing.T, dir string) {
	h, err := flotilla.Open(context.Background(), flotilla.Config{
		Dir: dir, NodeID: 1, Bootstrap: true, Groups: 1, Listen: "127.0.0.1:0",
		Cluster: "test", TLS: newCluster(t, 0).source(1),
		NewMachine: func(flotilla.GroupID) flotilla.StateMachine { return idleMachine{} },
	})
	check(t, err)
	check(t, h.Kill())
}
