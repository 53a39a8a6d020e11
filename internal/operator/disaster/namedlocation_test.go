//go:build integration

package disaster_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
)

func from(location string) disaster.BackupOptions {
	return disaster.BackupOptions{Source: backup.Source{Location: bucket.Location{URL: location}}}
}

func TestRecoveryComparesTheLocationThatItIsGiven(t *testing.T) {
	move := func(c *lagging, location string) {
		testenv.Must(c.t, c.admin.ConfigureBackup(c.t.Context(), catalog.Backup{To: location}))
	}
	for name, x := range map[string]struct {
		// before runs while node 1 is a member, cutOff once it is cut off, and lost after the loss.
		before       func(*lagging)
		cutOff, lost func(c *lagging, location string)
	}{
		"moved": {cutOff: move},
		"begun": {
			before: func(c *lagging) { testenv.Must(c.t, c.admin.ConfigureBackup(c.t.Context(), catalog.Backup{})) },
			cutOff: move,
		},
		"a copy":       {lost: func(c *lagging, location string) { testenv.Must(c.t, os.Rename(c.bucket, location)) }},
		"another name": {lost: func(c *lagging, location string) { testenv.Must(c.t, os.Symlink(c.bucket, location)) }},
	} {
		t.Run(name, func(t *testing.T) {
			simulateLagging(t, catalog.Backup{}, x.before, func(t *testing.T, c *lagging) {
				location := filepath.Join(t.TempDir(), "place")
				if x.cutOff != nil {
					x.cutOff(c, location)
				}
				_, err := c.admin.CreateKeyspace(t.Context(), "newcomer")
				testenv.Must(t, err)
				c.put(2, "newcomer", "late")
				c.put(2, "shop", "late")
				c.loseOthers()
				if x.lost != nil {
					x.lost(c, location)
				}

				_, err = c.recover(t.Context(), from(location), false)
				testenv.Must(t, err)
				c.expect("shop", "early", "late")
				c.expect("newcomer", "late")
				c.expect("default", "early")
				if name == "moved" {
					// The survivor's settings name the old place, until the operator moves the
					// backup again.
					c.expectBackupFindings("backup_left_behind")
					move(c, location)
				}
				if name != "a copy" {
					c.expectBackupFindings()
				}
			})
		})
	}
}

func TestRecoveryRefusesALocationWithoutItsBackup(t *testing.T) {
	simulateLagging(t, catalog.Backup{}, nil, func(t *testing.T, c *lagging) {
		c.loseOthers()
		location := t.TempDir()
		_, err := c.recover(t.Context(), from(location), false)
		if !errors.Is(err, disaster.ErrBackupUnreadable) || !strings.Contains(err.Error(), location) {
			t.Errorf("the recovery ends with %v", err)
		}
	})
}

func TestStatusShowsWhatARecoveryHasLeftInTheBackup(t *testing.T) {
	for name, x := range map[string]struct{ isAway, hasMore bool }{
		"readable":                   {false, true},
		"readable later":             {true, true},
		"readable later and no more": {true, false},
	} {
		t.Run(name, func(t *testing.T) {
			simulateLagging(t, catalog.Backup{}, nil, func(t *testing.T, c *lagging) {
				if x.hasMore {
					c.put(2, "shop", "late")
				}
				c.loseOthers()
				if x.isAway {
					testenv.Must(t, os.Rename(c.bucket, c.bucket+".away"))
				}
				_, err := c.recover(t.Context(), disaster.BackupOptions{WithoutBackup: true}, false)
				testenv.Must(t, err)
				c.put(1, "shop", "after")
				c.put(1, "default", "after")
				if x.isAway {
					testenv.Must(t, errors.Join(os.RemoveAll(c.bucket), os.Rename(c.bucket+".away", c.bucket)))
				}
				if !x.hasMore {
					c.expectBackupFindings()
					return
				}

				c.expectBackupFindings("backup_left_behind")
				list, err := ops.SettleMissingWrites.Call(t.Context(), c.admin, ops.MissingWritesRequest{})
				if err != nil || len(list.Keyspaces) != 1 || list.Keyspaces[0].Keyspace != "shop" {
					t.Errorf("it has settled %+v: %v", list, err)
				}
				c.expectBackupFindings()
			})
		})
	}
}
