package eventlog

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
)

func TestBurstsSumUpOnlyManyGroups(t *testing.T) {
	type Moved struct{ Group uint64 }
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		var b Bursts
		log := slog.New(slog.NewTextHandler(&out, nil))
		write := func(groups uint64) {
			for g := range groups + 1 {
				// group 0 comes last
				b.Write(log, slog.LevelWarn, "raft", groups-g, Moved{groups - g})
			}
		}
		expect := func(lines int, last string) {
			t.Helper()
			if s := out.String(); strings.Count(s, "\n") != lines || !strings.HasSuffix(s, last+"\n") {
				t.Fatalf("want %d lines that end with %s, got:\n%s", lines, last, s)
			}
			out.Reset()
		}
		write(burstGroups + 1000)
		synctest.Sleep(burstWindow)
		expect(burstGroups+2, `level=WARN msg="raft: moved in more groups" events=1000 within=10s`)
		write(burstGroups)
		write(burstGroups)
		expect(2*(burstGroups+1), "group=0")
		write(burstGroups + 1)
		b.Flush()
		expect(burstGroups+2, "events=1 within=10s")
	})
}
