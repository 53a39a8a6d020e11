package host

import (
	"bytes"
	"io/fs"
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/quic-go/quic-go"

	"flotilla/internal/testutil/testenv"
	"flotilla/internal/util/guard"
)

var must = testenv.Must

func TestEveryMethodOfTheLoggerIsGuarded(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		cfg := Config{Logger: slog.New(struct{ slog.Handler }{})} // each method panics
		must(t, cfg.detach())
		for method, call := range map[string]func(){
			"Enabled":   func() { cfg.Logger.Info("line") },
			"WithAttrs": func() { cfg.Logger.With("key", 1).Info("line") },
			"WithGroup": func() { cfg.Logger.WithGroup("group").Info("line") },
		} {
			if guard.Call(func() error {
				call()
				return nil
			}) != nil {
				t.Errorf("a panic in %s reached the node", method)
			}
		}
	})
}

func TestClientConnPanicIsContained(t *testing.T) {
	var log bytes.Buffer
	cfg := Config{
		Logger:     slog.New(slog.NewTextHandler(&log, nil)),
		ClientConn: func(*quic.Conn) { panic("broken handler") },
	}
	must(t, cfg.detach())
	err := guard.Call(func() error {
		cfg.ClientConn(nil)
		return nil
	})
	if err != nil {
		t.Errorf("the panic got out: %v", err)
	}
	if !bytes.Contains(log.Bytes(), []byte("broken handler")) {
		t.Errorf("the log lacks the panic: %q", &log)
	}
}

// A node that replaces a lost one is at its first start, which fills in the defaults twice.
func TestOnlyAGivenRateLimitsTransfersAtTheFirstStart(t *testing.T) {
	for _, rate := range []int64{0, defaultRate} {
		dir := t.TempDir()
		h, err := Open(t.Context(), Config{
			NodeID:       1,
			Bootstrap:    true,
			Listen:       "127.0.0.1:0",
			Dir:          filepath.Join(dir, "data"),
			CADir:        filepath.Join(dir, "ca"),
			SnapshotRate: rate,
			// it gets no command
			NewMachine: func(GroupID) StateMachine { return struct{ StateMachine }{} },
		})
		must(t, err)
		if err := h.Close(t.Context()); err != nil || h.yieldToClients != (rate == 0) {
			t.Errorf("rate %d: transfers adapt to the load: %v; Close: %v", rate, h.yieldToClients, err)
		}
	}
}

func TestErrorOfVetThatPanicsIsARefusal(t *testing.T) {
	for _, noGoexit := range []bool{false, true} {
		vet := func([]byte) error { return (*fs.PathError)(nil) }
		h := &Host{cfg: Config{Vet: vet, NoGoexit: noGoexit}}
		needed, refusal := h.vetAtProposer("", nil)
		if needed != 0 || refusal == nil {
			t.Errorf("NoGoexit %v: the command needs version %d, and the refusal is %v", noGoexit, needed, refusal)
		}
	}
}
