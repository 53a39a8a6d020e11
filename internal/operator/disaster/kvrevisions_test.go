//go:build integration

package disaster_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/testenv"
)

// expectNoRepetition checks that a recovery has taken kv from the source from, and that a condition
// on the revision lost holds for no later write.
func expectNoRepetition(t *testing.T, c *client.Client, r disaster.Result, from string, lost client.Revision) {
	t.Helper()
	isKV := func(g ops.GroupRecovery) bool { return g.Keyspace == "" && g.Done && g.From == from }
	if !slices.ContainsFunc(r.Groups, isKV) {
		t.Fatalf("kv is not back from %s: %+v", from, r.Groups)
	}
	ctx := testenv.Context(t, time.Minute)
	next, err := c.Put(ctx, []byte("owner"), []byte("bob"))
	if err != nil || next.Revision <= lost {
		t.Errorf("the next write has %+v, %v; want a revision above %d", next, err, lost)
	}
	if _, err := c.PutIf(ctx, []byte("owner"), []byte("alice"), lost); !errors.Is(err, client.ErrPrecondition) {
		t.Errorf("a write that expects the lost revision gives %v", err)
	}
}

func TestRecoveredKVRepeatsNoRevision(t *testing.T) {
	for _, from := range []string{ops.FromSurvivor, ops.FromBackup} {
		t.Run(from, func(t *testing.T) {
			simulateLagging(t, catalog.Backup{EverySeconds: 10}, nil, func(t *testing.T, c *lagging) {
				ctx := testenv.Context(t, 3*time.Minute)
				_, err := c.admin.Put(ctx, []byte("owner"), []byte("in the backup"))
				testenv.Must(t, err)
				c.wait(26)
				lost, err := c.admin.Put(ctx, []byte("owner"), []byte("alice"))
				testenv.Must(t, err)
				c.Kill(2)
				c.Kill(3)
				c.wait(3)
				c.setAdmin(c.Client())

				r, err := c.recover(ctx, disaster.BackupOptions{WithoutBackup: from == ops.FromSurvivor}, false)
				testenv.Must(t, err)
				expectNoRepetition(t, c.Client(), r, from, lost.Revision)
			})
		})
	}
}

func TestEmptiedKVRepeatsNoRevision(t *testing.T) {
	onSite(t, 4, 0, func(t *testing.T, s *site) {
		lost, err := s.Client().Put(s.ctx, []byte("owner"), []byte("alice"))
		testenv.Must(t, err)
		g, _ := s.Node(1).Host.View().FindGroup(1)
		q := s.lose(g.Members.Voters...)
		time.Sleep(5 * time.Second)
		q.AcceptEmpty = true
		// A keyspace may be lost with those nodes too, which is an error.
		r, _ := disaster.Recover(s.ctx, s.Client(), q)
		expectNoRepetition(t, s.Client(), r, ops.FromEmpty, lost.Revision)
	})
}
