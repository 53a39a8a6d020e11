//go:build integration

package disaster_test

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/server/backup"
)

func TestALoneSurvivorComparesItsOwnCatalog(t *testing.T) {
	simulateLagging(t, catalog.Backup{}, nil, func(t *testing.T, c *lagging) {
		testenv.Must(t, c.admin.SetKeyspaceSuspended(t.Context(), "shop", true))
		c.loseOthers()
		c.wait(25) // until the heartbeat has lapsed
		want := []string{"repeated from the backup's later catalog: the suspension of keyspace shop"}
		for _, dryRun := range []bool{true, false} {
			began := time.Now()
			result, err := c.recover(t.Context(), disaster.BackupOptions{}, dryRun)
			if took := time.Since(began); err != nil || took > 20*time.Second || !slices.Equal(result.Notes, want) {
				t.Errorf("with a dry run %v, after %v: %q, %v", dryRun, took, result.Notes, err)
			}
		}
	})
}

func TestADryRunSeesALostObject(t *testing.T) {
	// With this retention, the packs are sorted every 15 s.
	simulateLagging(t, catalog.Backup{KeepSeconds: 60}, nil, func(t *testing.T, c *lagging) {
		c.put(2, "shop", "late")
		c.wait(20)
		c.loseOthers()
		bases, err := filepath.Glob(filepath.Join(c.bucket, "*/keyspaces/shop/*/base-*"))
		testenv.Must(t, err)
		for _, file := range bases {
			testenv.Must(t, os.Remove(file))
		}

		result, err := c.recover(t.Context(), disaster.BackupOptions{}, true)
		testenv.Must(t, err)
		isRefused := func(g ops.GroupRecovery) bool { return g.Keyspace == "shop" && g.Problem != "" }
		if !slices.ContainsFunc(result.Groups, isRefused) {
			t.Errorf("without %q, the plan is %+v", bases, result.Groups)
		}
	})
}

// unreadablePlan is a backup whose restrictions cannot be planned, but can be repeated.
type unreadablePlan struct{ *disaster.Bucket }

func (unreadablePlan) Check(context.Context, []*ops.GroupRecovery) (disaster.BackupPlan, error) {
	return disaster.BackupPlan{Failure: "it cannot be read"}, nil
}

func TestAFailureOfThePlanIsNotReportedAfterASuccess(t *testing.T) {
	simulateLagging(t, catalog.Backup{}, nil, func(t *testing.T, c *lagging) {
		c.loseOthers()
		b := disaster.NewBackup(c.admin, disaster.BackupOptions{})
		defer b.Close()
		for _, dryRun := range []bool{true, false} {
			q := disaster.Request{Gone: []flotilla.NodeID{2, 3}, DryRun: dryRun, Backup: unreadablePlan{b}}
			result, err := disaster.Recover(t.Context(), c.admin, q)
			if err != nil || slices.Contains(result.Notes, "it cannot be read") != dryRun {
				t.Errorf("with a dry run %v: %q, %v", dryRun, result.Notes, err)
			}
		}
	})
}

// failingRestrictions is a backup that cannot be read just when its restrictions are repeated.
type failingRestrictions struct{ *disaster.Bucket }

func (b failingRestrictions) Restrict(ctx context.Context) ([]string, error) {
	ctx, cancel := context.WithCancel(ctx)
	cancel()
	return b.Bucket.Restrict(ctx)
}

func TestNoKeyspaceComesBackWithoutItsRestrictions(t *testing.T) {
	openBoth := func(c *lagging) {
		c.SetOpen("shop", true)
		c.SetOpen("default", true)
	}
	simulateLagging(t, catalog.Backup{}, openBoth, func(t *testing.T, c *lagging) {
		testenv.Must(t, c.admin.SetKeyspaceOpen(t.Context(), "shop", false))
		testenv.Must(t, c.admin.SetKeyspaceOpen(t.Context(), "default", false))
		c.put(2, "shop", "secret")
		c.loseOthers()
		row := func(name string) catalog.Group {
			view := c.Node(1).Host.View()
			id, _ := view.Keyspace(name)
			g, _ := view.FindGroup(id)
			return g
		}
		before := row("shop")

		b := disaster.NewBackup(c.admin, disaster.BackupOptions{Source: backup.Source{TempDir: t.TempDir()}})
		defer b.Close()
		q := disaster.Request{Gone: []flotilla.NodeID{2, 3}, Backup: failingRestrictions{b}}
		_, err := disaster.Recover(t.Context(), c.admin, q)
		incomplete, ok := errors.AsType[*disaster.IncompleteError](err)
		if !ok || len(incomplete.Groups) != 3 || !strings.Contains(err.Error(), "repeat the command") {
			t.Errorf("the recovery ends with %v", err)
		}
		if after := row("shop"); after.ID != before.ID {
			t.Fatalf("shop is restored, with the access %+v", after.Access)
		}
		c.wait(10)
		if replica, _ := c.Node(1).Host.Replica(row("default").ID); replica.Leader != 0 {
			t.Fatalf("default serves, with the access %+v", row("default").Access)
		}

		_, err = c.recover(t.Context(), disaster.BackupOptions{}, false)
		testenv.Must(t, err)
		c.expect("default", "early")
		c.expect("shop", "early", "secret")
		if row("shop").Access.Open || row("default").Access.Open {
			t.Error("a keyspace is still open")
		}
	})
}

func TestADamagedCatalogMustBeAcceptedBeforehand(t *testing.T) {
	simulateLagging(t, catalog.Backup{}, nil, func(t *testing.T, c *lagging) {
		testenv.Must(t, c.admin.SetKeyspaceSuspended(t.Context(), "default", true))
		c.put(2, "shop", "late")
		c.loseOthers()
		catalogs, err := filepath.Glob(filepath.Join(c.bucket, "*/groups/0/*"))
		testenv.Must(t, err)
		newest := slices.Max(catalogs)
		content, err := os.ReadFile(newest)
		testenv.Must(t, err)
		content[len(content)/2] ^= 1
		testenv.Must(t, os.WriteFile(newest, content, 0o600))
		c.expectRefusal(disaster.BackupOptions{}, "--accept-loss")

		result, err := c.recoverAccepting(disaster.BackupOptions{})
		testenv.Must(t, err)
		c.expectNotes(result, "not repeated: any revocation")
		c.expect("shop", "early", "late")
		c.expect("default", "early")
		c.expectBackupFindings()
	})
}

// The survivor has all changes of the catalog, so the key is needed only for the data.
func TestLaterWritesAloneNeedTheKeyBeforehand(t *testing.T) {
	settings, withKey := encryptedBackup(t)
	simulateLagging(t, settings, nil, func(t *testing.T, c *lagging) {
		c.put(2, "shop", "late")
		c.loseOthers()
		c.expectRefusal(disaster.BackupOptions{}, "--identity", "--without-backup")
		_, err := c.recover(t.Context(), withKey, false)
		testenv.Must(t, err)
		c.expect("shop", "early", "late")
	})
}

func TestARecoveryThatNeedsNothingFromTheBackupNeedsNoKey(t *testing.T) {
	settings, _ := encryptedBackup(t)
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		settings.To = t.TempDir()
		testenv.Must(t, s.Client().ConfigureBackup(s.ctx, settings))
		s.put(1, "default", "kept")
		time.Sleep(20 * time.Second)
		q := s.lose(2, 3)
		time.Sleep(5 * time.Second)
		saved := disaster.NewBackup(s.Client(), disaster.BackupOptions{})
		defer saved.Close()
		q.Backup = saved
		s.recover(q)
		s.put(1, "default", "after")
	})
}

func TestAResumedRecoveryNeedsTheKeyToo(t *testing.T) {
	settings, _ := encryptedBackup(t)
	simulateLagging(t, settings, nil, func(t *testing.T, c *lagging) {
		testenv.Must(t, c.admin.SetKeyspaceSuspended(t.Context(), "shop", true))
		c.loseOthers()
		_, err := ops.Recover.Call(t.Context(), c.admin, ops.LostNodes{Nodes: []flotilla.NodeID{2, 3}})
		testenv.Must(t, err)
		c.wait(30) // The backup begins a new timeline.
		c.expectRefusal(disaster.BackupOptions{}, "--identity", "--without-backup")

		result, err := c.recover(t.Context(), disaster.BackupOptions{WithoutBackup: true}, false)
		testenv.Must(t, err)
		c.expectNotes(result, "not repeated: any revocation")
		c.expect("shop", "early")
	})
}

func TestRepeatWithTheKeyFindsTheEarlierTimeline(t *testing.T) {
	settings, withKey := encryptedBackup(t)
	settings.EverySeconds = 10
	simulateLagging(
		t,
		settings,
		nil,
		func(t *testing.T, c *lagging) {
			_, err := c.admin.CreateKeyspace(t.Context(), "newcomer")
			testenv.Must(t, err)
			c.put(2, "newcomer", "late")
			c.put(2, "shop", "late")
			_, err = c.admin.Put(t.Context(), []byte("late"), []byte("v"))
			testenv.Must(t, err)
			c.loseOthers()
			// The first run recovers only what needs nothing from the backup.
			_, err = disaster.Recover(t.Context(), c.admin, disaster.Request{Gone: []flotilla.NodeID{2, 3}})
			if e, ok := errors.AsType[*disaster.IncompleteError](err); !ok || len(e.Groups) != 3 {
				t.Fatalf("without the backup's reader: %v", err)
			}

			c.expect("default", "early")
			c.expectBackupFindings("backup_left_behind")
			r, err := c.recover(t.Context(), withKey, false)
			if err != nil || len(r.Groups) != 3 || !r.Groups[0].Backup.Earlier {
				t.Fatalf("with the key: %+v, %v", r.Groups, err)
			}

			if item, err := c.admin.Get(t.Context(), []byte("late")); err != nil || string(item.Value) != "v" {
				t.Errorf("kv has %+v, %v", item, err)
			}
			c.expect("shop", "early", "late")
			c.expect("newcomer", "late")
			c.expectKeyspaces("default", "newcomer", "shop")
			c.expectBackupFindings()
			_, err = c.admin.RestoreKeyspace(t.Context(), "shop", nil, client.RestoreOptions{
				State:   true,
				Replace: true,
				Recover: true,
			})
			if err == nil ||
				!strings.Contains(err.Error(), "has a quorum") {
				t.Errorf("a second recovery at the same time: %v", err)
			}
		},
	)
}

func TestGoingOnWithoutTheBackupLeavesItAsItIs(t *testing.T) {
	for _, fault := range []string{"damaged", "away"} {
		t.Run(fault, func(t *testing.T) {
			simulateLagging(t, catalog.Backup{}, nil, func(t *testing.T, c *lagging) {
				c.put(2, "shop", "late")
				c.loseOthers()
				had := c.objects()
				last := slices.Max(slices.Collect(maps.Keys(had)))
				breakBucket := func() error { return os.WriteFile(last, []byte("x"+had[last][1:]), 0o600) }
				repairBucket := func() error { return os.WriteFile(last, []byte(had[last]), 0o600) }
				if fault == "away" {
					breakBucket = func() error { return os.Rename(c.bucket, c.bucket+".away") }
					repairBucket = func() error {
						return errors.Join(os.RemoveAll(c.bucket), os.Rename(c.bucket+".away", c.bucket))
					}
				}

				testenv.Must(t, breakBucket())
				_, err := c.recover(t.Context(), disaster.BackupOptions{}, false)
				e, ok := errors.AsType[*disaster.IncompleteError](err)
				if fault == "damaged" && (!ok || len(e.Groups) != 1 || e.Groups[0].Keyspace != "shop") ||
					fault == "away" && !errors.Is(err, disaster.ErrBackupUnreadable) {
					t.Fatalf("it is not left to the operator: %v", err)
				}

				_, err = c.recover(t.Context(), disaster.BackupOptions{WithoutBackup: true}, false)
				testenv.Must(t, errors.Join(err, repairBucket()))
				c.expect("shop", "early")
				c.put(1, "shop", "after")
				c.wait(30)
				timeline := c.Node(1).Host.View().Identity.ClusterID.String()
				r, err := backup.Open(t.Context(), backup.Source{
					URL:      c.bucket,
					Timeline: timeline,
					TempDir:  t.TempDir(),
				})
				testenv.Must(t, err)
				defer r.Close()

				s, err := r.Restore(t.Context(), "shop", backup.Moment{})
				testenv.Must(t, err)
				defer s.Close()
				if s.Revision != 3 || c.Node(1).Host.View().Backup().Timeline == "" {
					t.Errorf("the first timeline has revision %d, and the present one is %q",
						s.Revision, c.Node(1).Host.View().Backup().Timeline)
				}
			})
		})
	}
}

// The command is cut off at ever later moments, and each run goes on from what the last has left.
func TestInterruptedRestoresAreRepeated(t *testing.T) {
	names := []string{"a", "b", "c"}
	before := func(c *lagging) {
		for _, name := range names {
			c.Create(name)
		}
	}
	simulateLagging(t, catalog.Backup{}, before, func(t *testing.T, c *lagging) {
		for _, name := range names {
			c.put(2, name, "late")
		}
		c.loseOthers()
		_, err := ops.Recover.Call(t.Context(), c.admin, ops.LostNodes{Nodes: []flotilla.NodeID{2, 3}})
		testenv.Must(t, err)
		runs := 0
		for limit := time.Millisecond; runs == 0 || err != nil; limit += 1 + limit/8 {
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			_, err = c.recover(ctx, disaster.BackupOptions{}, false)
			cancel()
			if limit > time.Minute {
				t.Fatal(err)
			}
			runs++
		}

		t.Log(runs, "runs")
		for _, name := range names {
			c.expect(name, "late")
		}
		c.expectKeyspaces("a", "b", "c", "default", "shop")
	})
}

func TestADrainedSurvivorTakesWhatTheBackupHas(t *testing.T) {
	drain := func(c *lagging) { testenv.Must(c.t, c.admin.DrainNode(c.t.Context(), 1)) }
	simulateLagging(t, catalog.Backup{}, drain, func(t *testing.T, c *lagging) {
		c.put(2, "shop", "late")
		c.loseOthers()
		plan, err := c.recover(t.Context(), disaster.BackupOptions{}, true)
		announced := strings.Contains(strings.Join(plan.Notes, "\n"), "the drain or removal of node 1 ends")
		if err != nil || !announced {
			t.Errorf("the plan has the notes %q: %v", plan.Notes, err)
		}
		_, err = c.recover(t.Context(), disaster.BackupOptions{}, false)
		testenv.Must(t, err)
		c.expect("shop", "early", "late")
	})
}

func TestADrainedNodeSendsACopyToAnother(t *testing.T) {
	onSite(t, 2, 0, func(t *testing.T, s *site) {
		admin, err := client.Dial(s.ctx, s.NativeConfig(1, pki.AllRights()))
		testenv.Must(t, err)
		defer admin.Close()
		testenv.Must(t, admin.DrainNode(s.ctx, 1))
		time.Sleep(time.Second)
		only, err := client.Direct(s.NativeConfig(1, pki.AllRights()))
		testenv.Must(t, err)
		defer only.Close()

		_, err = only.CopyKeyspace(testenv.Context(t, time.Second), "default", "copy", 0)
		// The client's pauses are random, so the deadline may fall into a try. The next copy shows
		// that such a try has made nothing.
		endedInATry := errors.Is(err, client.ErrOutcomeUnknown) && errors.Is(err, context.DeadlineExceeded)
		if !errors.Is(err, client.ErrUnavailable) && !endedInATry {
			t.Errorf("a client that knows only the drained node does not go on trying: %v", err)
		}

		_, err = admin.CopyKeyspace(s.ctx, "default", "copy", 0)
		testenv.Must(t, err)
		s.Kill(2)
		time.Sleep(10 * time.Second)
		_, err = admin.CopyKeyspace(s.ctx, "default", "other", 0)
		if !errors.Is(err, client.ErrPrecondition) || !strings.Contains(err.Error(), "drain --undo") {
			t.Errorf("with no other node up, a copy returns %v", err)
		}
	})
}

// Otherwise --life latest would take the timeline before, and the next recovery would skip this
// one.
func TestATimelineThatBeganDuringAnOutageIsListedBeforeItHasObjects(t *testing.T) {
	simulateLagging(t, catalog.Backup{}, nil, func(t *testing.T, c *lagging) {
		c.loseOthers()
		testenv.Must(t, os.Rename(c.bucket, c.bucket+".away"))
		_, err := c.recover(t.Context(), disaster.BackupOptions{WithoutBackup: true}, false)
		c.wait(20)
		testenv.Must(t, errors.Join(err, os.Rename(c.bucket+".away", c.bucket)))
		c.wait(25 + 6) // The heartbeat of the lost nodes must lapse first.
		timeline := c.Node(1).Host.View().Backup().Timeline
		_, err = os.Stat(filepath.Join(c.bucket, timeline, "packs"))
		testenv.Must(t, err)
		r, err := backup.Open(t.Context(), backup.Source{
			URL:      c.bucket,
			Timeline: backup.LatestTimeline,
		})
		testenv.Must(t, err)
		defer r.Close()
		if r.Timeline() != timeline {
			t.Errorf("the latest timeline is %s, and the cluster ships to %s", r.Timeline(), timeline)
		}
	})
}
