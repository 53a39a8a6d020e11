package timeline

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla/catalog"
	"flotilla/internal/admin/heartbeat"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/ticks"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
)

// Nothing on a disk tells a clone from its original. So a running cluster shows in the bucket that
// it is alive (DESIGN.md#the-heartbeat): the leader of group 0 keeps replacing a small object, the
// heartbeat. Each version of that object is a beat, and carries a random token.
//
// The leader tells its peers each token before it stores the beat. So the next leader recognizes
// the last beat as its own cluster's, and continues without waiting. A leader that shuts down marks
// its last beat as stopped, because no peer may be left to remember it.

const (
	// heartbeatRetry is the pause between a failed beat and the next.
	heartbeatRetry = contents.HeartbeatInterval / 2
	// maxBeatsUnderWay exceeds the number of beats in one local.PutTimeout. It bounds the uploads
	// that hang forever on a directory.
	maxBeatsUnderWay = 8
	// excludedFile lists the heartbeatName of each folder from which another cluster excludes this
	// node. Without it, a clone that restarts would take over from a dead original.
	excludedFile = "backup-excluded"
)

// heartbeatSender is the state of runHeartbeat.
type heartbeatSender struct {
	*local.Node
	gate       *Gate
	heartbeats *Heartbeats

	// target is opened with the present settings, and does not check its writes. It is nil without
	// a backup.
	target *local.Target
	// triedAt is when this node last tried to send a beat.
	triedAt time.Time
	// uploads store the beats, so that a stalled one does not delay the next. mirrors do the same
	// under generation 0. Both use the context uploading, which endUploads cancels.
	uploads, mirrors errgroup.Group
	uploading        context.Context
	endUploads       context.CancelFunc
	// isFailing and isMirrorFailing are true from the log line about a failure until the failure
	// ends.
	isFailing       bool
	isMirrorFailing atomic.Bool
	// hasSwept is true once the heartbeat's old keys at target were deleted.
	hasSwept atomic.Bool
}

// runHeartbeat watches the heartbeat of the backup's folder, and sends it while this node leads
// group 0. It runs apart from the upload rounds, where a slow upload would delay it.
func runHeartbeat(gate *Gate) {
	h := &heartbeatSender{Node: gate.Node, gate: gate, heartbeats: gate.heartbeats, endUploads: func() {}}
	h.uploads.SetLimit(maxBeatsUnderWay)
	h.mirrors.SetLimit(maxBeatsUnderWay)
	defer func() {
		h.endUploads()
		_ = errors.Join(h.uploads.Wait(), h.mirrors.Wait()) // They report their own failures.
		h.target.Close()
	}()
	for {
		if h.follow(h.Host.View().Backup()) {
			h.lookAndBeat()
		}
		h.recordExclusions()
		h.logFailure()
		if ticks.Sleep(h.Ctx, contents.HeartbeatPoll) != nil {
			break
		}
	}

	select {
	case <-h.Stop:
		h.markStopped()
	default: // Abandon stops as a crash would.
	}
}

// follow opens the target for settings unless it is open already, and reports whether there is one.
func (h *heartbeatSender) follow(settings catalog.Backup) bool {
	if h.target != nil && h.target.Settings.Equal(settings) {
		return true
	}
	h.endUploads()
	if h.target != nil && !contents.IsAt(settings, h.target.Settings.To, h.target.Settings.Endpoint) {
		h.markStopped()
	}
	h.target.Close()
	h.target, h.triedAt = nil, time.Time{}
	h.heartbeats.silence.end()
	h.hasSwept.Store(false)
	if !settings.IsZero() {
		h.target, _ = h.Open(settings) // The rounds report a failure.
		h.uploading, h.endUploads = context.WithCancel(h.Ctx)
	}
	return h.target != nil
}

// lookAndBeat reads the heartbeat and sends the next beat, each if it is due. A failed beat is only
// reported: the uploads must continue, and a full bucket must not stop the retention.
func (h *heartbeatSender) lookAndBeat() {
	wasTold := h.heartbeats.wasTold.Swap(false)
	last := h.heartbeats.LastSighting(h.target)
	leads := h.Leads(wire.MetadataGroup)
	if leads && RefusalOf(last.Watch) == nil {
		h.heartbeats.silence.begin()
	} else {
		h.heartbeats.silence.end()
	}

	interval := contents.HeartbeatInterval
	if last.Sent.HasFailed || !last.WasRead {
		interval = heartbeatRetry
	}
	isBeatDue := leads && time.Since(h.triedAt) >= interval
	isStale := h.heartbeats.isLookDue(last, contents.HeartbeatInterval)
	isLookDue := wasTold || isStale || (isBeatDue && RefusalOf(last.Watch) == nil)
	if !isLookDue {
		return
	}

	ctx, endFollowing := h.WhileFollowed(h.Ctx, h.target.Settings)
	defer endFollowing()
	ctx, cancel := context.WithTimeout(ctx, local.PutTimeout)
	defer cancel()
	// A leader that is cut off takes a while to notice. It must not beat beside its successor.
	mayBeat := isBeatDue && h.ConfirmCatalog(ctx)
	seen, err := h.heartbeats.lookAtHeartbeat(ctx, h.target)
	if seen.Exclusion() != heartbeat.NotExcluded {
		h.reportExclusion(ctx, seen)
	}
	if !mayBeat || (err == nil && RefusalOf(seen.Watch) != nil) {
		return
	}

	h.triedAt = time.Now()
	if err == nil {
		err = h.gate.CheckMayWrite(ctx, h.target)
	}
	switch {
	case errors.Is(err, ErrShutOut):
		h.heartbeats.silence.end() // The heartbeat is no longer this node's to send.
	case err != nil:
		h.heartbeats.silence.record(err)
	default:
		h.beat(ctx, seen.Beat)
	}
}

// beat starts to upload the beat that follows read.
func (h *heartbeatSender) beat(ctx context.Context, read contents.StoredBeat) {
	t, beat := h.target, h.heartbeats.announceBeat(ctx, h.target, read)
	h.upload(&h.uploads, func(ctx context.Context) {
		err := h.heartbeats.storeBeat(ctx, t, beat)
		if err == nil && beat.Generation != read.Generation {
			err = h.sweep(ctx, t, read, beat)
		}
		if !errors.Is(ctx.Err(), context.Canceled) {
			h.heartbeats.silence.record(err)
		}
	})
	if beat.IsMirrored {
		h.upload(&h.mirrors, func(ctx context.Context) { h.storeMirror(ctx, t, beat) })
	}
}

// upload runs put in the background, unless too many of its group hang.
func (h *heartbeatSender) upload(group *errgroup.Group, put func(context.Context)) {
	uploading := h.uploading
	group.TryGo(func() error {
		ctx, cancel := context.WithTimeout(uploading, local.PutTimeout)
		defer cancel()
		h.Guard.Try(guard.NoGroup, local.PanicLabel, func() { put(ctx) })
		return nil
	})
}

// announceBeat creates the beat that follows read, and tells the nodes its token.
func (h *Heartbeats) announceBeat(ctx context.Context, t *local.Target, read contents.StoredBeat) contents.StoredBeat {
	beat := h.LastSighting(t).Sent.NextAfter(read, h.Host.View().Level())
	beat.Token, beat.Node, beat.Timeline = rand.Text(), h.Host.NodeID(), t.TimelineID.String()
	h.Update(HeartbeatNameOf(t), func(seen *contents.Sighting) { seen.Sent = contents.SentBeat{StoredBeat: beat} })
	h.tellBeat(ctx, ownBeat{Token: beat.Token})
	return beat
}

// storeBeat uploads a beat that announceBeat returned.
func (h *Heartbeats) storeBeat(ctx context.Context, t *local.Target, beat contents.StoredBeat) error {
	err := HeartbeatKeysOf(t).Put(ctx, beat)
	h.Update(HeartbeatNameOf(t), func(seen *contents.Sighting) {
		if seen.Sent.Token == beat.Token {
			seen.Sent.HasFailed = err != nil
		}
	})
	return err
}

// storeMirror stores beat under generation 0 too. A failure raises no finding, because that key may
// have reached the bucket's limit of versions, and only older programs depend on it.
func (h *heartbeatSender) storeMirror(ctx context.Context, t *local.Target, beat contents.StoredBeat) {
	err := HeartbeatKeysOf(t).Put(ctx, beat.Mirror())
	if errors.Is(ctx.Err(), context.Canceled) {
		return
	}
	wasFailing := h.isMirrorFailing.Swap(err != nil)
	if err != nil && !wasFailing {
		h.Log.Warn("the backup's heartbeat does not keep out a clone that runs an older version", "error", err)
	}
}

// sweep deletes the keys that the heartbeat no longer uses. It fails only if the remaining keys
// hide the beat stored. Any others can wait for the next sweep.
func (h *heartbeatSender) sweep(ctx context.Context, t *local.Target, read, stored contents.StoredBeat) error {
	var after uint64
	if h.hasSwept.Load() && stored.Generation > contents.SweptGenerations {
		after = stored.Generation - contents.SweptGenerations
	}
	err := HeartbeatKeysOf(t).Sweep(ctx, read, stored, after)
	h.hasSwept.Store(err == nil)
	if stored.Generation < read.Generation {
		return err
	}
	if err != nil && ctx.Err() == nil {
		h.Log.Warn("the backup's old heartbeats cannot be deleted", "error", err)
	}
	return nil
}

// markStopped marks the last beat as stopped if this node sent it, so that the next process can
// continue without waiting.
func (h *heartbeatSender) markStopped() {
	if h.target == nil {
		return
	}
	last, keys := h.heartbeats.LastSighting(h.target), HeartbeatKeysOf(h.target)
	if last.Sent.Token == "" {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(h.Ctx), local.CloseTimeout)
	defer cancel()
	if beat, err := last.Read(ctx, keys); err == nil && beat.Token == last.Sent.Token {
		beat.Stopped = true
		if beat.Generation > 0 {
			beat.Versions++
		}
		_ = keys.Put(ctx, beat) // If it fails, the next process waits for the lapse.
	}
}

// reportExclusion makes the status explain the exclusion, until the node's next upload. If the
// other cluster was recovered without this node, it gives that as the more useful reason.
func (h *heartbeatSender) reportExclusion(ctx context.Context, seen contents.Sighting) {
	why := h.gate.checkStillMember(ctx, h.target)
	if !errors.Is(why, ErrShutOut) {
		why = RefusalOf(seen.Watch)
	}
	h.WorkErrors.Record(local.WorkShipping, why)
}

// recordExclusions brings excludedFile up to date.
func (h *heartbeatSender) recordExclusions() {
	names := h.heartbeats.exclusions()
	if slices.Equal(names, h.heartbeats.inFile) {
		return
	}
	text, _ := json.Marshal(names) // Strings always encode.
	// The host reports a failing disk, and the next call tries again.
	if fileutil.WriteAtomic(filepath.Join(h.Dir, excludedFile), text) == nil {
		h.heartbeats.inFile = names
	}
}
