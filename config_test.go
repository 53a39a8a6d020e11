package flotilla

import (
	"bytes"
	"log/slog"
	"testing"

	"github.com/quic-go/quic-go"

	"flotilla/internal/guard"
	"flotilla/internal/testenv"
)

func TestEveryMethodOfTheLoggerIsGuarded(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		cfg := Config{Logger: slog.New(struct{ slog.Handler }{})} // each method panics
		if err := cfg.detach(); err != nil {
			t.Fatal(err)
		}
		for method, call := range map[string]func(){
			"Enabled":   func() { cfg.Logger.Info("line") },
			"WithAttrs": func() { cfg.Logger.With("key", 1).Info("line") },
			"WithGroup": func() { cfg.Logger.WithGroup("group").Info("line") },
		} {
			if guard.Call(func() error { call(); return nil }) != nil {
				t.Errorf("a panic in %s reached the node", method)
			}
		}
	})
}

func TestClientConnPanicIsContained(t *testing.T) {
	var log bytes.Buffer
	cfg := Config{Logger: slog.New(slog.NewTextHandler(&log, nil)), ClientConn: func(*quic.Conn) { panic("broken handler") }}
	if err := cfg.detach(); err != nil {
		t.Fatal(err)
	}
	if err := guard.Call(func() error { cfg.ClientConn(nil); return nil }); err != nil {
		t.Errorf("the panic got out: %v", err)
	}
	if !bytes.Contains(log.Bytes(), []byte("broken handler")) {
		t.Errorf("the log lacks the panic: %q", &log)
	}
}
