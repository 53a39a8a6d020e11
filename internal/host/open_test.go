package host

import (
	"path/filepath"
	"testing"

	"flotilla/internal/host/config"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

// A node that replaces a lost one is at its first start, which fills in the defaults twice.
func TestOnlyAGivenRateLimitsTransfersAtTheFirstStart(t *testing.T) {
	for _, rate := range []int64{0, config.DefaultRate} {
		dir := t.TempDir()
		h, err := Open(t.Context(), config.Config{
			NodeID:       1,
			Bootstrap:    true,
			Listen:       "127.0.0.1:0",
			Dir:          filepath.Join(dir, "data"),
			CADir:        filepath.Join(dir, "ca"),
			SnapshotRate: rate,
			// it gets no command
			NewMachine: func(wire.GroupID) config.StateMachine { return struct{ config.StateMachine }{} },
		})
		testenv.Must(t, err)
		if err := h.Close(t.Context()); err != nil || h.yieldToClients != (rate == 0) {
			t.Errorf("rate %d: transfers adapt to the load: %v; Close: %v", rate, h.yieldToClients, err)
		}
	}
}
