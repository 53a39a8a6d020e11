package disaster

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/server/backup"
)

// The backup may have writes and restrictions that the survivors lack. This file refuses a recovery
// that would go on without them only because the backup cannot be read. A keyspace whose own
// objects cannot be read refuses nothing: it gets a Problem, and the others come back.

// checkReadable returns an error if groups need a recovery and the nodes cannot read the backup,
// which may have later writes than the survivors. With WithoutBackup, the operator accepts the loss
// of such writes.
func (r *run) checkReadable() error {
	if r.BackupError == "" || r.request.WithoutBackup || len(r.Groups) == 0 {
		return nil
	}
	return fmt.Errorf("%w: %s", ErrBackupUnreadable, r.BackupError)
}

// checkKey returns an error if groups are to come from the backup, and the command lacks its key.
// The newest catalog decides that. A single keyspace may need an older key, and must not hold back
// the others.
func (b *Bucket) checkKey(ctx context.Context, groups []*ops.GroupRecovery) error {
	var timelines []string
	for _, g := range groups {
		timelines = append(timelines, g.Backup.Timeline)
	}
	slices.Sort(timelines)
	for _, timeline := range slices.Compact(timelines) {
		if _, err := b.SavedCatalog(ctx, timeline); errors.Is(err, backup.ErrKey) {
			return fmt.Errorf("%w: %w", ErrBackupUnreadable, err)
		}
	}
	return nil
}

// unreadRestrictionsError says that the backup has a later catalog than the survivors, or may have,
// and that the command cannot read it.
type unreadRestrictionsError struct{ cause error }

func (e *unreadRestrictionsError) Error() string {
	return "the backup may have revocations, suspensions and withdrawals of trust that the survivors lack, " +
		"but cannot be read: " + e.cause.Error()
}

func (e *unreadRestrictionsError) Unwrap() []error { return []error{ErrBackupUnreadable, e.cause} }

// isDamage reports whether err is a fault of the backup itself, which no repetition of the command
// gets past. An object that needs another key or a newer program is unsound too, but is intact.
func isDamage(err error) bool {
	return backup.IsUnsound(err) && !errors.Is(err, backup.ErrKey) && !errors.Is(err, catalog.ErrNewerFormat)
}
