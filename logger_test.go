package flotilla

import (
	"log/slog"
	"testing"
	"testing/synctest"

	"flotilla/internal/guard"
)

func TestEveryMethodOfTheLoggerIsGuarded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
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
