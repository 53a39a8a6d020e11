package eventlog

import (
	"log/slog"
	"strings"
	"testing"
)

func TestLinesAboutAKeyspaceGetItsName(t *testing.T) {
	type id uint64
	var out strings.Builder
	log := Naming(slog.New(slog.NewTextHandler(&out, nil)), func(g id) string {
		return map[id]string{7: "a"}[g]
	}).With("node", 1)
	Write(log, slog.LevelInfo, "raft", struct{ Group id }{7})
	log.Info("", "group", id(8), "other", id(7))
	log.Info("", "group", id(7), "keyspace", "earlier")
	lines := strings.Split(out.String(), "\n")
	for i, want := range []string{"group=7 keyspace=a", "group=8 other=7", "group=7 keyspace=earlier"} {
		if !strings.HasSuffix(lines[i], want) {
			t.Errorf("got %q, want it to end with %q", lines[i], want)
		}
	}
}
