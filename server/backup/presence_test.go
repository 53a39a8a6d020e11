//go:build integration

package backup_test

import (
	"errors"
	"os"
	"testing"
	"time"

	"flotilla/internal/admin/ops"
	"flotilla/server/backup"
	"flotilla/server/backup/internal/contents"
)

// thorough makes r a reader for dry runs.
func thorough(r *backup.Reader) *backup.Reader {
	r.SetThorough(true)
	return r
}

func TestDryRunsSeeAnObjectThatWasLostSinceTheAudit(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g, ctx := c.createBackedUp("a"), t.Context()
		for range 2 {
			c.apply(g, put("k", "v", 0))
			c.wait(contents.ShipInterval)
			c.sort()
		}
		check(t, c.nodes[1].Auditor.Audit(t.Context(), c.openTarget()))
		compared, err := c.nodes[1].Comparer.Compare(t.Context(), ops.BackupLocation{}, []ops.Remains{{Group: g, Keyspace: "a"}})
		check(t, err)
		expect := func(lost string) {
			t.Helper()
			problems, err := thorough(c.reader()).CheckCopies(ctx, []ops.BackupCopy{compared.Copies[g]})
			check(t, err)
			all, err := thorough(c.reader()).Saved(ctx, time.Time{})
			check(t, err)
			want := lost != ""
			if errors.Is(problems[0], contents.ErrNoMoment) != want || (all.Groups[g].Fault != "") != want {
				t.Errorf("without %q, a recovery expects %v, and a restore %q", lost, problems[0], all.Groups[g].Fault)
			}
		}

		expect("")
		files := c.files("keyspaces/a/*/*")
		if len(files) < 3 {
			t.Fatalf("the keyspace has only %q", files)
		}
		for _, file := range files {
			check(t, os.Rename(file, file+".away"))
			expect(file)
			check(t, os.Rename(file+".away", file))
		}
	})
}
