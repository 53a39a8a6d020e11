package disaster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// Nodes that neither the survivors nor the command reach may still run, as when the survivors are
// cut off, or are a clone. If those nodes have a quorum, their heartbeat in the backup shows it.

// heartbeatPoll is how often a recovery asks for the heartbeat while it waits.
const heartbeatPoll = time.Second

// StillBeatingError refuses a recovery, unless Request.WithoutBackup is set.
type StillBeatingError struct {
	// Node leads group 0 among the nodes that were taken for lost.
	Node wire.NodeID
}

// Error says what was seen, and what to do.
func (e *StillBeatingError) Error() string {
	return fmt.Sprintf("the cluster still runs, with node %d as the leader of group 0, "+
		"which has just written its heartbeat to the backup; so the survivors are cut off from it, or are a clone: "+
		"repair the network, or stop the nodes that are to be given up", e.Node)
}

// Unwrap gives the error the code of a node's refusals.
func (e *StillBeatingError) Unwrap() error {
	return &wire.Error{Code: wire.CodeUnsafe, Detail: e.Error()}
}

// checkHeartbeat refuses to recover group 0 while it has a leader elsewhere. Just after a loss, it
// waits for the heartbeat to lapse.
func (r *run) checkHeartbeat(ctx context.Context) error {
	// checkReadable judges a backup that cannot be read.
	if r.Done || r.KeptQuorum || r.request.WithoutBackup || r.BackupError != "" {
		return nil
	}
	for first := ""; ; {
		heartbeat, err := call(ctx, r, ops.ShowHeartbeat, r.place)
		switch {
		case errors.Is(err, client.ErrUsage):
			return nil // The survivors run a version before 0.10, which knows no heartbeat.
		case err != nil:
			return err
		case heartbeat.Error != "":
			return fmt.Errorf("%w: %s", ErrBackupUnreadable, heartbeat.Error)
		case heartbeat.Beat == "":
			return nil
		case first == "":
			first = heartbeat.Beat
		case heartbeat.Beat != first && heartbeat.IsOwn:
			return nil // The survivors have a leader by now.
		case heartbeat.Beat != first:
			return &StillBeatingError{heartbeat.Node}
		}
		if err := syncutil.Sleep(ctx, heartbeatPoll); err != nil {
			return err
		}
	}
}
