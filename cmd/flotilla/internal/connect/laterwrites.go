package connect

import (
	"errors"

	"flotilla/client"
	"flotilla/internal/admin/ops"
)

// BackupOf returns the newest state in the backup of a keyspace that has lost its quorum, or that a
// recovery has lost. found is zero for any other keyspace, and if the nodes are too old to say.
// warning says that the backup has, or may have, later writes. Print it before the operator
// continues from another state.
func (c Connection) BackupOf(name string) (found ops.BackupCopy, warning []string) {
	ctx, cancel := c.OperationContext()
	defer cancel()
	review, err := ops.ReviewBackup.Call(ctx, c, ops.KeyspaceRequest{Keyspace: name})
	if err != nil && !errors.Is(err, client.ErrUsage) {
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
			found.Describe() + "; 'flotilla keyspace restore " + name + " --life " + found.Life + "' takes those",
		}
	}
	return found, warning
}
