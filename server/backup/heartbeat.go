package backup

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/ticks"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// Nothing on a disk tells a clone from its original. So a running cluster shows in the bucket that
// it is alive (DESIGN.md#the-heartbeat): the leader of group 0 keeps replacing one small object,
// the heartbeat. Each version of that object is a beat, and has a random token. This file sends the
// beats, and heartbeatwatch.go decides from them whether a node may change the folder.
//
// The leader tells its peers each token before it stores it. So its successor knows the last beat
// for its own cluster's, and goes on at once. Tokens are kept only in memory, which a copy of the
// disks lacks. A leader that shuts down marks its last beat, because no peer may be left to
// remember it.

const (
	// heartbeatInterval is the time between two beats.
	heartbeatInterval = 10 * time.Second
	// heartbeatLapse is how long a heartbeat must stand still for its sender to count as dead. It
	// allows for one beat that is lost.
	heartbeatLapse = 25 * time.Second
	// heartbeatPoll is how often a node checks whether a beat is due, and how often it reads a
	// heartbeat for which it waits.
	heartbeatPoll = time.Second
	// excludedFile lists the heartbeatName of each folder from which another cluster keeps this
	// node out. Without it, a clone that restarts would take over from a dead original.
	excludedFile = "backup-excluded"
)

// heartbeatSender is the state of runHeartbeat.
type heartbeatSender struct {
	*Shipper
	// target has the present settings, and its bucket checks nothing. It is nil without a backup.
	target *target
	// triedAt is when this node last tried to send a beat.
	triedAt time.Time
	// token is that of this node's last beat. It is sent again until isStored, so that an outage of
	// the bucket does not push the stored token out of the peers' memory.
	token    string
	isStored bool
}

// runHeartbeat watches the heartbeat of the backup's folder, and sends it while this node leads
// group 0. It is no part of the rounds, where a slow upload would hold it up.
func (s *Shipper) runHeartbeat() {
	h := &heartbeatSender{Shipper: s}
	defer func() { h.target.close() }()
	for {
		if h.follow(s.host.View().Backup()) {
			h.lookAndBeat()
		}
		h.recordExclusions()
		if ticks.Sleep(s.ctx, heartbeatPoll) != nil {
			break
		}
	}

	select {
	case <-s.stop:
		h.markStopped()
	default: // Abandon stops as a crash would.
	}
}

// follow makes h.target that of the settings, and reports whether there is one.
func (h *heartbeatSender) follow(settings catalog.Backup) bool {
	if h.target != nil && h.target.settings.Equal(settings) {
		return true
	}
	if h.target != nil && !isAt(settings, h.target.settings.To, h.target.settings.Endpoint) {
		h.markStopped()
	}
	h.target.close()
	h.target, h.triedAt = nil, time.Time{}
	if !settings.IsZero() {
		h.target, _ = h.open(settings) // The rounds report a failure.
	}
	return h.target != nil
}

// lookAndBeat reads the heartbeat and sends the next beat, each if it is due. It reports no failure
// of the bucket. The uploads do that, and a full bucket must not stop the retention.
func (h *heartbeatSender) lookAndBeat() {
	wasTold := h.heartbeats.wasTold.Swap(false)
	last := h.heartbeats.lastSighting(h.target)
	isBeatDue := h.leads(wire.MetadataGroup) && time.Since(h.triedAt) >= heartbeatInterval
	isLookDue := wasTold || h.isLookDue(last, heartbeatInterval) || (isBeatDue && last.refusal() == nil)
	if !isLookDue {
		return
	}

	ctx, endFollowing := h.whileFollowed(h.ctx, h.target.settings)
	defer endFollowing()
	ctx, cancel := context.WithTimeout(ctx, putTimeout)
	defer cancel()
	// A leader that is cut off takes a while to notice. It must not beat beside its successor.
	mayBeat := isBeatDue && h.confirmCatalog(ctx)
	seen, err := h.lookAtHeartbeat(ctx, h.target)
	if seen.exclusion != notExcluded {
		h.reportExclusion(ctx, seen)
	}
	if !mayBeat || (err == nil && seen.refusal() != nil) {
		return
	}
	h.triedAt = time.Now()
	if err == nil && h.checkMayWrite(ctx, h.target) == nil {
		h.beat(ctx)
	}
}

func (h *heartbeatSender) beat(ctx context.Context) {
	if h.isStored || h.token == "" {
		h.token = rand.Text()
	}
	h.tellBeat(ctx, ownBeat{Token: h.token})
	beat := records.Heartbeat{Token: h.token, Node: h.host.NodeID(), Life: h.target.lifeID.String()}
	h.isStored = h.target.putHeartbeat(ctx, beat) == nil
}

// markStopped lets the next process go on without waiting, if the last beat is this node's.
func (h *heartbeatSender) markStopped() {
	if h.target == nil || h.token == "" {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(h.ctx), closeTimeout)
	defer cancel()
	if beat, err := getHeartbeat(ctx, h.target.bucket, h.target.cluster); err == nil && beat.Token == h.token {
		beat.Stopped = true
		_ = h.target.putHeartbeat(ctx, beat) // If it fails, the next process waits for the lapse.
	}
}

func (t *target) putHeartbeat(ctx context.Context, beat records.Heartbeat) error {
	return t.bucket.Put(ctx, records.HeartbeatKey(t.cluster), bytes.NewReader(beat.Encode()))
}

// reportExclusion makes the status say why the node stays out, until its next upload. If the other
// cluster was recovered without this node, that is the more useful reason.
func (h *heartbeatSender) reportExclusion(ctx context.Context, seen sighting) {
	why := h.checkStillMember(ctx, h.target)
	if !errors.Is(why, errShutOut) {
		why = seen.refusal()
	}
	h.workErrors.record(workShipping, why)
}

// recordExclusions brings excludedFile up to date.
func (h *heartbeatSender) recordExclusions() {
	names := h.heartbeats.exclusions()
	if slices.Equal(names, h.heartbeats.inFile) {
		return
	}
	text, _ := json.Marshal(names) // Strings always encode.
	// The host reports a failing disk, and the next call tries again.
	if fileutil.WriteAtomic(filepath.Join(h.dir, excludedFile), text) == nil {
		h.heartbeats.inFile = names
	}
}

// loadExclusions reads excludedFile.
func (s *Shipper) loadExclusions() {
	text, err := os.ReadFile(filepath.Join(s.dir, excludedFile))
	if err == nil {
		err = json.Unmarshal(text, &s.heartbeats.inFile)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.log.Warn("a file of the backup is not used", "file", excludedFile, "error", err)
	}
	for _, name := range s.heartbeats.inFile {
		s.heartbeats.update(name, func(seen *sighting) { seen.exclusion = excludedByCluster })
	}
}
