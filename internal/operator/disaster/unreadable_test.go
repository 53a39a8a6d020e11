package disaster_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/agetest"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup"
)

// encryptedBackup returns the settings of a backup with a new key, and the options that open it.
func encryptedBackup(t *testing.T) (catalog.Backup, disaster.BackupOptions) {
	key, err := agetest.NewIdentity()
	testenv.Must(t, err)
	file := filepath.Join(t.TempDir(), "key")
	testenv.Must(t, os.WriteFile(file, []byte(key.String()), 0o600))
	return catalog.Backup{Recipients: []string{key.Recipient().String()}},
		disaster.BackupOptions{Source: backup.Source{IdentityFiles: []string{file}}}
}

// recoverAccepting is recover with --accept-loss.
func (c *lagging) recoverAccepting(o disaster.BackupOptions) (disaster.Result, error) {
	o.Source.TempDir = c.t.TempDir()
	b := disaster.NewBackup(c.admin, o)
	defer b.Close()
	q := disaster.Request{Gone: []flotilla.NodeID{2, 3}, AcceptLoss: true, Backup: b}
	return disaster.Recover(c.t.Context(), c.admin, q)
}

// expectRefusal checks that a recovery and its dry run are refused for the backup, with a remedy
// that names the flags, and that the survivor's catalog stays as it is.
func (c *lagging) expectRefusal(o disaster.BackupOptions, flags ...string) {
	c.t.Helper()
	before := c.Node(1).Host.View().Recovery().Index
	for _, dryRun := range []bool{true, false} {
		plan, err := c.recover(c.t.Context(), o, dryRun)
		_, isRefused := errors.AsType[*disaster.RefusedPlanError](err)
		if !isRefused || !errors.Is(err, disaster.ErrBackupUnreadable) || len(plan.Groups) == 0 {
			c.t.Fatalf("with a dry run %v: %+v, %v", dryRun, plan, err)
		}
		for _, flag := range flags {
			if remedy := disaster.Remedy(err); !strings.Contains(remedy, flag) {
				c.t.Errorf("the remedy for %q lacks %s: %s", err, flag, remedy)
			}
		}
	}
	if c.Node(1).Host.View().Recovery().Index != before {
		c.t.Fatal("group 0 was recovered")
	}
}

func TestARecoveryIsRefusedUntilItCanReadTheRestrictions(t *testing.T) {
	settings, withKey := encryptedBackup(t)
	_, withOtherKey := encryptedBackup(t)
	simulateLagging(t, settings, nil, func(t *testing.T, c *lagging) {
		revoked := catalog.Revocation{Kind: catalog.RevokedSerial, Name: "abc"}
		testenv.Must(t, c.admin.Revoke(t.Context(), revoked))
		c.loseOthers()

		c.expectRefusal(disaster.BackupOptions{}, "--identity", "--without-backup")
		c.expectRefusal(withOtherKey, "--identity", "--without-backup")
		// The catalog is intact, so its restrictions are not known to be lost.
		if _, err := c.recoverAccepting(disaster.BackupOptions{}); !errors.Is(err, disaster.ErrBackupUnreadable) {
			t.Fatalf("with --accept-loss: %v", err)
		}
		testenv.Must(t, os.Rename(c.bucket, c.bucket+".away"))
		c.expectRefusal(withKey, "--without-backup")
		testenv.Must(t, errors.Join(os.RemoveAll(c.bucket), os.Rename(c.bucket+".away", c.bucket)))

		_, err := c.recover(t.Context(), withKey, false)
		testenv.Must(t, err)
		c.expect("shop", "early")
		if _, found := c.Node(1).Host.View().FindRevocation(revoked.Kind, revoked.Name); !found {
			t.Error("the revocation is lost")
		}
	})
}
