package connect

import (
	"flotilla/internal/admin/ops"
)

// BackupOf asks whether the backup of a keyspace has writes that the cluster lacks. That can happen
// if the keyspace has lost its quorum, or its data was lost in a recovery. For such a keyspace,
// found is the newest state in the backup. found is zero for any other keyspace.
//
// warning is set if the backup has, or may have, such writes. Print it before the operator chooses
// to continue from another state than the backup's.
func (c Connection) BackupOf(name string) (found ops.BackupCopy, warning []string) {
	ctx, cancel := c.OperationContext()
	defer cancel()
	review, err := ops.ReviewBackup.Call(ctx, c, ops.KeyspaceRequest{Keyspace: name})
	if err != nil {
		review.Error = err.Error()
	}
	if review.Error != "" {
		return found, []string{
			"the backup may have later writes of keyspace " + name + ", but cannot be compared: " + review.Error,
		}
	}
	if len(review.Keyspaces) > 0 {
		found = review.Keyspaces[0]
	}

	if found.Ahead {
		warning = []string{
			found.Describe() + "; 'flotilla keyspace restore " + name + " --life " + found.Timeline + "' restores those writes",
		}
	}
	return found, warning
}
