package backup

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/heartbeat"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// This file reads the heartbeat (see heartbeat.go) for a node, and refuses its changes of a folder
// in which another cluster may run. Package heartbeat has the rules.

// These errors refuse a change of the folder, as errHeartbeatPending does.
var (
	errCutOff = errors.New("the backup has had the heartbeat of nodes that this one does not reach, " +
		"so it uploads nothing until it reaches them, or the cluster is recovered")
	errOtherCluster = errors.New("the backup has had the heartbeat of another running cluster, " +
		"such as a clone or the original of this one, so nothing is uploaded: " +
		"if this cluster is to keep that location, stop the other, and repeat `flotilla backup configure`")
)

// sighting is what a node knows of one heartbeat.
type sighting struct {
	heartbeat.Watch
	// beat is the last that was read.
	beat storedBeat
	// lookedAt is when the last look began, and wasRead says that it has succeeded.
	lookedAt time.Time
	wasRead  bool
	// sent is the last beat that this node has tried to store there.
	sent sentBeat
}

// refusalOf returns why a node that knows w must not change the folder, or nil.
func refusalOf(w heartbeat.Watch) error {
	switch {
	case w.Exclusion() == heartbeat.ByCluster:
		return errOtherCluster
	case w.Exclusion() == heartbeat.AsCutOff:
		return errCutOff
	case w.IsWaiting():
		return errHeartbeatPending
	}
	return nil
}

// age returns the time since the last look. The monotonic clock may stand still while a virtual
// machine is paused, so it asks both clocks.
func (s sighting) age() time.Duration {
	now := time.Now()
	return max(now.Sub(s.lookedAt), now.Round(0).Sub(s.lookedAt))
}

// read returns the present beat. It lists the keys, unless the last look was a moment ago.
func (s sighting) read(ctx context.Context, keys heartbeatKeys) (storedBeat, error) {
	if s.wasRead && s.age() < heartbeatLapse {
		return keys.follow(ctx, s.beat)
	}
	return keys.find(ctx)
}

// lookOf returns the look that has begun at the time began, and has just found beat. The clock of
// its watch has started at the time epoch.
func lookOf(beat storedBeat, epoch, began time.Time) heartbeat.Look {
	return heartbeat.Look{
		Token:      beat.Token,
		Generation: beat.generation,
		IsStopped:  beat.Stopped,
		Began:      heartbeat.Millis(began.Sub(epoch).Milliseconds()),
		Ended:      heartbeat.Millis(time.Since(epoch).Milliseconds()),
	}
}

// heartbeats is what a node knows of the heartbeats at all locations that it has looked at.
type heartbeats struct {
	*Node
	forks *forkDetector

	// mu guards own and watches, and each sighting there.
	mu sync.Mutex
	// own has the last tokens of this cluster. They hold at any place, since a folder may have
	// several names. earlier has those that tokensFile had at the node's start.
	own, earlier []string
	// watches is keyed by heartbeatName.
	watches map[string]*heartbeatWatch

	// epoch is when the clock of the watches has started.
	epoch time.Time
	// fileTurn is held while tokensFile is written.
	fileTurn chan struct{}
	// wasTold says that a peer is about to store a beat, so that a look is due.
	wasTold atomic.Bool
	// inFile is the content of excludedFile. runHeartbeat owns it.
	inFile []string
	// silence notices if this node's beats do not reach the bucket.
	silence silence
}

type heartbeatWatch struct {
	// turn is held during a look, so that the sightings are in order. It is a channel so that a
	// caller can give up.
	turn chan struct{}
	seen sighting
}

// loadHeartbeats prepares s.heartbeats with what earlier processes have noted.
func (h *heartbeats) loadHeartbeats() {
	h.epoch, h.fileTurn = time.Now(), make(chan struct{}, 1)
	h.watches = map[string]*heartbeatWatch{}
	h.earlier, h.inFile = h.loadList(tokensFile), h.loadList(excludedFile)
	for _, name := range h.inFile {
		h.update(name, func(seen *sighting) { seen.Watch = seen.Exclude() })
	}
}

// heartbeatNameOf identifies the heartbeat of t's folder among those of all locations.
func heartbeatNameOf(t *target) string { return heartbeatName(t.cluster, t.settings) }

func heartbeatName(cluster wire.ClusterID, settings catalog.Backup) string {
	return records.HeartbeatKey(cluster, 0) + " at " + backupLocationOf(settings).location
}

// exclusions returns the sorted names of the heartbeats that keep this node out for good.
func (h *heartbeats) exclusions() (names []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for name, w := range h.watches {
		if w.seen.Exclusion() == heartbeat.ByCluster {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

func (h *heartbeats) watch(name string) *heartbeatWatch {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.watches[name] == nil {
		h.watches[name] = &heartbeatWatch{turn: make(chan struct{}, 1)}
	}
	return h.watches[name]
}

// update lets change edit the sighting of a heartbeat, and returns the result.
func (h *heartbeats) update(name string, change func(*sighting)) sighting {
	w := h.watch(name)
	h.mu.Lock()
	defer h.mu.Unlock()
	change(&w.seen)
	return w.seen
}

// lastSighting makes no request.
func (h *heartbeats) lastSighting(t *target) sighting {
	return h.update(heartbeatNameOf(t), func(*sighting) {})
}

// checkHeartbeat fails if the heartbeat does not let this node change t's folder, or cannot be
// read. runHeartbeat keeps the sighting of the present folder fresh, so it seldom makes a request.
func (h *heartbeats) checkHeartbeat(ctx context.Context, t *target) (err error) {
	seen := h.lastSighting(t)
	if !seen.wasRead || h.isLookDue(seen, heartbeatInterval+2*heartbeatPoll) {
		seen, err = h.lookAtHeartbeat(ctx, t)
	}
	if err != nil {
		return err
	}
	return refusalOf(seen.Watch)
}

// isLookDue reports whether seen is older than maxAge, or than heartbeatPoll if the node's refusal
// may end at any moment.
func (h *heartbeats) isLookDue(seen sighting, maxAge time.Duration) bool {
	if seen.Exclusion() == heartbeat.AsCutOff && h.catalogHasLeader() {
		return true
	} else if seen.IsWaiting() {
		maxAge = heartbeatPoll
	}
	return seen.age() >= maxAge
}

// lookAtHeartbeat reads the heartbeat of t's folder, and returns what the node then knows of it.
func (h *heartbeats) lookAtHeartbeat(ctx context.Context, t *target) (sighting, error) {
	name := heartbeatNameOf(t)
	turn := h.watch(name).turn
	select {
	case turn <- struct{}{}:
		defer func() { <-turn }()
	case <-ctx.Done():
		return sighting{}, ctx.Err()
	}

	last, began := h.lastSighting(t), time.Now()
	beat, err := last.read(ctx, heartbeatKeysOf(t))
	if err != nil {
		h.update(name, func(seen *sighting) {
			seen.Watch, seen.lookedAt, seen.wasRead = seen.Fail(), began, false
		})
		return sighting{}, err
	}

	look := lookOf(beat, h.epoch, began)
	look.Origin, look.HasLeader = h.identify(ctx, beat.Token, last.Watch)
	if ctx.Err() != nil {
		return sighting{}, ctx.Err() // The peers have had no time to answer.
	}
	if look.Origin == heartbeat.Own {
		// However many later beats fail, the nodes must still know the one that the bucket has.
		h.remember(beat.Token)
	}
	mayBeOthers := beat.Token != "" && look.Origin != heartbeat.Own
	if mayBeOthers && beat != last.beat && !last.lookedAt.IsZero() {
		h.forks.forgetListing(t) // The sender may have uploaded since.
	}
	return h.update(name, func(seen *sighting) {
		seen.Watch, seen.beat, seen.lookedAt, seen.wasRead = seen.Next(look), beat, began, true
	}), nil
}

// identify returns the fields Origin and HasLeader of a look that has found token.
func (h *heartbeats) identify(ctx context.Context, token string, w heartbeat.Watch) (_ heartbeat.Origin, hasLeader bool) {
	if token == "" {
		return heartbeat.Unknown, w.Exclusion() == heartbeat.AsCutOff && h.confirmCatalog(ctx)
	}
	wasOwn := w.Last().Token == token && w.Last().Origin == heartbeat.Own
	if wasOwn || h.originOf(token) == heartbeat.Own {
		return heartbeat.Own, false
	}
	// In this order, a node that has just returned to its cluster reaches the peers that know.
	hasLeader = h.confirmCatalog(ctx)
	return h.askOrigin(ctx, token), hasLeader
}
