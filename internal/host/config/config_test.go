package config

import (
	"bytes"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/quic-go/quic-go"

	"flotilla/internal/testutil/testenv"
	"flotilla/internal/util/guard"
)

var must = testenv.Must

func TestEveryMethodOfTheLoggerIsGuarded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := Config{Logger: slog.New(struct{ slog.Handler }{})} // each method panics
		must(t, cfg.Detach())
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
	must(t, cfg.Detach())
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
