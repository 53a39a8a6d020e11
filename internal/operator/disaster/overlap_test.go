//go:build integration

package disaster_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/admintest"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup"
	"flotilla/server/keyspaces"
)

func TestASlowRestoreSparesAKeyspaceThatWasRecoveredMeanwhile(t *testing.T) {
	simulateLagging(t, catalog.Backup{}, nil, func(t *testing.T, c *lagging) {
		ctx := t.Context()
		c.put(2, "shop", "late")
		c.loseOthers()
		r, err := backup.Open(ctx, backup.Source{URL: c.bucket, TempDir: t.TempDir()})
		testenv.Must(t, err)
		defer r.Close()

		s, err := r.Restore(ctx, "shop", backup.Moment{})
		testenv.Must(t, err)
		var saved bytes.Buffer
		_, err = s.WriteTo(&saved)
		testenv.Must(t, errors.Join(err, s.Close()))
		_, err = ops.Recover.Call(ctx, c.admin, ops.LostNodes{Nodes: []flotilla.NodeID{2, 3}})
		testenv.Must(t, err)

		from, to := io.Pipe()
		defer from.Close()
		restored := make(chan error, 1)
		go func() {
			_, err := c.admin.RestoreKeyspace(ctx, "shop", from, client.RestoreOptions{
				State:   true,
				Replace: true,
				Recover: true,
			})
			restored <- err
		}()
		c.wait(3)
		_, err = c.recover(ctx, disaster.BackupOptions{WithoutBackup: true}, false)
		testenv.Must(t, err)
		c.put(1, "shop", "after")
		delete(c.revisions, "shop") // no bump follows this write
		c.wait(1)
		go func() {
			_, err := saved.WriteTo(to)
			to.CloseWithError(err)
		}()
		if err := <-restored; err == nil || !strings.Contains(err.Error(), "nothing was replaced") {
			t.Errorf("the restore: %v", err)
		}
		c.expect("shop", "after", "early")
		c.expectKeyspaces("default", "shop")
	})
}

func TestALateRestoreRevivesNoDeletedKeyspace(t *testing.T) {
	simulateLagging(t, catalog.Backup{EverySeconds: 10}, nil, func(t *testing.T, c *lagging) {
		ctx := t.Context()
		_, err := c.admin.CreateKeyspace(ctx, "newcomer")
		testenv.Must(t, err)
		c.put(2, "newcomer", "late")
		c.loseOthers()
		saved := c.savedShop() // any state will do
		r, err := c.recover(ctx, disaster.BackupOptions{}, false)
		testenv.Must(t, err)
		newcomer := slices.IndexFunc(r.Groups, func(g ops.GroupRecovery) bool { return g.Backup.Only })
		c.expectKeyspaces("default", "newcomer", "shop")
		testenv.Must(t, c.admin.DeleteKeyspace(ctx, "newcomer"))

		late := client.RestoreOptions{State: true, Replace: true, Recover: true, For: r.Groups[newcomer].LostState()}
		_, err = c.admin.RestoreKeyspace(ctx, "newcomer", bytes.NewReader(saved), late)
		if err == nil || !strings.Contains(err.Error(), "since its restore was planned") {
			t.Errorf("the late order: %v", err)
		}
		c.wait(30) // the deletion waits for the backup
		c.expectKeyspaces("default", "shop")

		// The deletion holds up no other keyspace of the same plan.
		_, err = c.admin.RestoreKeyspace(ctx, "other", bytes.NewReader(saved), late)
		testenv.Must(t, err)
		c.expectKeyspaces("default", "other", "shop")
	})
}

func TestARepeatedRestrictionNeedsConsent(t *testing.T) {
	simulateLagging(t, catalog.Backup{EverySeconds: 10}, nil, func(t *testing.T, c *lagging) {
		ctx, gone := t.Context(), []flotilla.NodeID{2, 3}
		testenv.Must(t, c.admin.SetKeyspaceSuspended(ctx, "shop", true))
		c.loseOthers()
		_, err := disaster.Recover(ctx, c.admin, disaster.Request{Gone: gone, WithoutBackup: true})
		testenv.Must(t, err)

		b := disaster.NewBackup(c.admin, disaster.BackupOptions{Source: backup.Source{TempDir: t.TempDir()}})
		defer b.Close()
		declined := errors.New("declined")
		r, err := disaster.Recover(ctx, c.admin, disaster.Request{
			Gone:    gone,
			Backup:  b,
			Confirm: func(*disaster.Result) error { return declined },
		})
		if !errors.Is(err, declined) || len(r.Groups) > 0 {
			t.Errorf("%+v, %v", r, err)
		}
		c.expect("shop", "early")
	})
}

// loseQuorumAgain gives the recovered cluster two new nodes, writes the key "after", and loses
// those nodes too. Group 0 is recovered, and the keyspace shop is not.
func (c *lagging) loseQuorumAgain() {
	joined := []flotilla.NodeID{c.Join(), c.Join()}
	c.wait(10)
	c.put(1, "shop", "after")
	c.wait(1)
	c.Kill(joined[0])
	c.Kill(joined[1])
	c.wait(5)
	_, err := ops.Recover.Call(c.t.Context(), c.admin, ops.LostNodes{Nodes: joined})
	testenv.Must(c.t, err)
}

// savedShop returns the state that the backup has of the keyspace shop.
func (c *lagging) savedShop() []byte {
	source := backup.Source{URL: c.bucket, TempDir: c.t.TempDir()}
	r, err := backup.Open(c.t.Context(), source)
	testenv.Must(c.t, err)
	defer r.Close()

	s, err := r.Restore(c.t.Context(), "shop", backup.Moment{})
	testenv.Must(c.t, err)
	var saved bytes.Buffer
	_, err = s.WriteTo(&saved)
	testenv.Must(c.t, errors.Join(err, s.Close()))
	return saved.Bytes()
}

func TestARestoreOfOneDisasterSparesTheKeyspaceInTheNext(t *testing.T) {
	simulateLagging(t, catalog.Backup{}, nil, func(t *testing.T, c *lagging) {
		ctx, admin := t.Context(), c.Node(1).Host.Admin()
		c.put(2, "shop", "late")
		c.loseOthers()
		saved := c.savedShop()
		_, err := ops.Recover.Call(ctx, c.admin, ops.LostNodes{Nodes: []flotilla.NodeID{2, 3}})
		testenv.Must(t, err)

		plan, err := c.recover(ctx, disaster.BackupOptions{}, true)
		testenv.Must(t, err)
		shop := slices.IndexFunc(plan.Groups, func(g ops.GroupRecovery) bool { return g.Keyspace == "shop" })
		planned := plan.Groups[shop].LostState()

		// The slow order names no state.
		order := flotilla.RestoreOptions{State: true, Replace: true, Recover: true}
		from, to := io.Pipe()
		defer from.Close()
		slow := make(chan error, 1)
		go func() {
			_, err := admin.RestoreKeyspace(ctx, "shop", from, order)
			slow <- err
		}()
		c.wait(1)
		_, err = c.recover(ctx, disaster.BackupOptions{WithoutBackup: true}, false)
		testenv.Must(t, err)
		c.loseQuorumAgain()

		go func() {
			_, err := to.Write(saved)
			to.CloseWithError(err)
		}()
		if err := <-slow; flotilla.CodeOf(err) != flotilla.CodeConflict {
			t.Errorf("the slow order: %v", err)
		}
		nameWasFree := ops.LostState{Named: true}
		for _, state := range []ops.LostState{planned, nameWasFree} {
			late := client.RestoreOptions{State: true, Replace: true, Recover: true, For: state}
			_, err := c.admin.RestoreKeyspace(ctx, "shop", bytes.NewReader(saved), late)
			if err == nil || !strings.Contains(err.Error(), "since its restore was planned") {
				t.Errorf("the late order for %+v: %v", state, err)
			}
		}

		_, err = disaster.Recover(ctx, c.admin, disaster.Request{WithoutBackup: true})
		testenv.Must(t, err)
		c.expect("shop", "after", "early")
		c.expectKeyspaces("default", "shop")
	})
}

func TestARestoreOfOneDisasterSparesKVInTheNext(t *testing.T) {
	simulateLagging(t, catalog.Backup{EverySeconds: 10}, nil, func(t *testing.T, c *lagging) {
		ctx := t.Context()
		_, err := c.admin.Put(ctx, []byte("late"), nil)
		testenv.Must(t, err)
		c.loseOthers()
		plan, err := c.recover(ctx, disaster.BackupOptions{}, true)
		testenv.Must(t, err)
		kv := slices.IndexFunc(plan.Groups, func(g ops.GroupRecovery) bool {
			return g.Keyspace == "" && g.From == ops.FromBackup
		})

		_, err = c.recover(ctx, disaster.BackupOptions{WithoutBackup: true}, false)
		testenv.Must(t, err)
		c.loseQuorumAgain()
		if g := c.restoreAsPlanned(plan.Groups[kv]); !strings.Contains(g.Problem, "since its restore was planned") {
			t.Errorf("the late order: %+v", g)
		}
	})
}

// The survivor has a write that the only remaining snapshot of kv lacks.
func TestNoOlderSnapshotOfKVStandsInForALostOne(t *testing.T) {
	snapshots := func(c *lagging) []string {
		paths, _ := filepath.Glob(filepath.Join(c.bucket, "*", "groups", "*[1-9]", "*"))
		return paths
	}
	put := func(c *lagging, value string) {
		_, err := c.admin.Put(c.t.Context(), []byte("key"), []byte(value))
		testenv.Must(c.t, err)
	}
	// The retention deletes the oldest snapshots, so the test puts them back.
	oldest := map[string][]byte{}
	before := func(c *lagging) {
		put(c, "only in the oldest snapshot")
		c.wait(25)
		for _, path := range snapshots(c) {
			content, err := os.ReadFile(path)
			testenv.Must(c.t, err)
			oldest[path] = content
		}
		if len(oldest) == 0 {
			c.t.Fatal("kv was not saved")
		}
		put(c, "at the survivor")
	}
	simulateLagging(t, catalog.Backup{EverySeconds: 10, KeepSeconds: 240}, before, func(t *testing.T, c *lagging) {
		put(c, "lost")
		c.wait(90) // an audit writes the watermarks
		c.loseOthers()
		for _, path := range snapshots(c) {
			testenv.Must(t, os.Remove(path))
		}
		for path, content := range oldest {
			testenv.Must(t, os.WriteFile(path, content, 0o600))
		}

		result, _ := c.recover(t.Context(), disaster.BackupOptions{}, false)
		refused := func(g ops.GroupRecovery) bool { return strings.Contains(g.Problem, "its last snapshot is missing") }
		if !slices.ContainsFunc(result.Groups, refused) {
			t.Errorf("the recovery: %+v", result.Groups)
		}
	})
}

// The catalog that remains in the bucket is no later than that of the survivor.
func TestNoOlderCatalogStandsInForALostOne(t *testing.T) {
	simulateLagging(t, catalog.Backup{KeepSeconds: 240}, nil, func(t *testing.T, c *lagging) {
		folders, _ := filepath.Glob(filepath.Join(c.bucket, "*", "groups", "0"))
		older := t.TempDir()
		testenv.Must(t, os.CopyFS(older, os.DirFS(folders[0])))
		testenv.Must(t, c.Node(2).Host.Admin().DeleteKeyspace(t.Context(), "shop"))
		c.wait(90) // an audit writes the inventory
		c.loseOthers()
		testenv.Must(t, os.RemoveAll(folders[0]))
		testenv.Must(t, os.CopyFS(folders[0], os.DirFS(older)))

		result, err := c.recover(t.Context(), disaster.BackupOptions{}, false)
		if err == nil || !strings.Contains(err.Error(), "its last snapshot is missing") {
			t.Fatalf("the recovery: %+v, %v", result, err)
		}
		_, err = c.recoverAccepting(disaster.BackupOptions{})
		testenv.Must(t, err)
	})
}

// interruptRestore leaves shop as a restore does that ends between the swap and the deletion. It
// returns what the next run of the recovery plans for the old group.
func (c *lagging) interruptRestore() *ops.GroupRecovery {
	ctx, host := c.t.Context(), c.Node(1).Host
	c.put(2, "shop", "late")
	c.loseOthers()
	saved := c.savedShop()
	_, err := ops.Recover.Call(ctx, c.admin, ops.LostNodes{Nodes: []flotilla.NodeID{2, 3}})
	testenv.Must(c.t, err)

	old, _ := host.View().Keyspace("shop")
	confirm := func(context.Context, flotilla.GroupID, flotilla.GroupID) error { return nil }
	replacement := keyspaces.Replacement{Name: "shop", State: bytes.NewReader(saved), Old: &old, Confirm: confirm}
	_, _, err = admintest.Of(host).Lifecycle.Replace(ctx, replacement)
	testenv.Must(c.t, err)

	plan, err := c.recover(ctx, disaster.BackupOptions{}, true)
	testenv.Must(c.t, err)
	i := slices.IndexFunc(plan.Groups, func(g ops.GroupRecovery) bool { return g.Group == old })
	if i < 0 || plan.Groups[i].From != ops.FromBackup {
		c.t.Fatalf("the plan: %+v", plan)
	}
	return &plan.Groups[i]
}

// restoreAsPlanned carries out a copy of the plan g, and returns it with the outcome.
func (c *lagging) restoreAsPlanned(g ops.GroupRecovery) ops.GroupRecovery {
	b := disaster.NewBackup(c.admin, disaster.BackupOptions{Source: backup.Source{TempDir: c.t.TempDir()}})
	defer b.Close()
	b.Restore(c.t.Context(), []*ops.GroupRecovery{&g})
	return g
}

func TestAnInterruptedRestoreIsCompleted(t *testing.T) {
	simulateLagging(t, catalog.Backup{}, nil, func(t *testing.T, c *lagging) {
		old := c.interruptRestore()
		for range 2 {
			if g := c.restoreAsPlanned(*old); !g.Done {
				t.Error(g.Problem)
			}
			c.expectKeyspaces("default", "shop")
		}
	})
}

func TestALateDeletionSparesAReplacedKeyspaceThatHasComeBack(t *testing.T) {
	simulateLagging(t, catalog.Backup{}, nil, func(t *testing.T, c *lagging) {
		old := c.interruptRestore()
		_, err := c.recover(t.Context(), disaster.BackupOptions{WithoutBackup: true}, false)
		testenv.Must(t, err)

		if g := c.restoreAsPlanned(*old); !strings.Contains(g.Problem, "it has a quorum") {
			t.Errorf("while it has a quorum: %+v", g)
		}
		c.expectKeyspaces("default", "shop", old.Keyspace)

		c.loseQuorumAgain()
		if g := c.restoreAsPlanned(*old); !strings.Contains(g.Problem, "since its restore was planned") {
			t.Errorf("in the next disaster: %+v", g)
		}
		c.expectKeyspaces("default", "shop", old.Keyspace)
	})
}

func TestAReplacedKeyspaceThatHasComeBackDoesNotExpire(t *testing.T) {
	simulateLagging(t, catalog.Backup{}, nil, func(t *testing.T, c *lagging) {
		old := c.interruptRestore()
		_, err := c.recover(t.Context(), disaster.BackupOptions{WithoutBackup: true}, false)
		testenv.Must(t, err)
		c.wait(20)

		// A day with the timers of a node or a client would take long.
		for _, admin := range c.admins {
			_ = admin.Close()
		}
		c.Kill(1)
		c.wait(25 * 60 * 60)
		c.Restart(1)
		c.wait(130)
		c.expectKeyspaces("default", "shop", old.Keyspace)
		status, err := c.dialAdmin(1).Survey(t.Context())
		testenv.Must(t, err)
		namesIt := func(f protocol.Finding) bool {
			return f.Code == findings.ReplacedKept.Code && strings.Contains(f.Text, old.Keyspace)
		}
		if !slices.ContainsFunc(status.Findings, namesIt) {
			t.Errorf("the findings: %+v", status.Findings)
		}
	})
}
