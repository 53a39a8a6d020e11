package disaster

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"flotilla/internal/admin/heartbeat"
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
	var (
		watch      heartbeat.Watch
		first, now ops.Heartbeat
		epoch      = time.Now()
	)
	clock := func() heartbeat.Millis { return heartbeat.Millis(time.Since(epoch).Milliseconds()) }
	look := func() (_ heartbeat.Watch, err error) {
		began := clock()
		now, err = r.showHeartbeat(ctx)
		first = cmp.Or(first, now)
		// An own beat may be the last that the survivors were told of before they were cut off. So
		// it proves nothing, like one of an earlier process.
		origin := heartbeat.Unknown
		if now.IsOwn {
			origin = heartbeat.Earlier
		}
		watch = watch.Next(heartbeat.Look{Token: now.Beat, Origin: origin, Began: began, Ended: clock()})
		return watch, err
	}
	isEnough := func(w heartbeat.Watch) bool {
		haveLeaderByNow := now.IsOwn && now.Beat != first.Beat
		// The survivors have watched for longer, and report no beat once that is still.
		return w.IsStill() || now.Beat == "" || haveLeaderByNow
	}
	pause := func() error { return syncutil.Sleep(ctx, heartbeatPoll) }
	_, runs, err := heartbeat.Await(look, pause, isEnough)
	if runs {
		return &StillBeatingError{now.Node}
	}
	return err
}

// showHeartbeat has a survivor read the heartbeat.
func (r *run) showHeartbeat(ctx context.Context) (ops.Heartbeat, error) {
	reply, err := call(ctx, r, ops.ShowHeartbeat, r.location)
	if err == nil && reply.Error != "" {
		return ops.Heartbeat{}, fmt.Errorf("%w: %s", ErrBackupUnreadable, reply.Error)
	}
	return reply, err
}
