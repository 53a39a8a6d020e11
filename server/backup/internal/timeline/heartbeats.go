package timeline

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
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
)

// These errors refuse a change of the folder. Unlike local.ErrHeartbeatPending, they count as
// failures.
var (
	errCutOff = errors.New("the backup showed the heartbeat of nodes that this one does not reach, " +
		"so it uploads nothing until it reaches them, or the cluster is recovered")
	errOtherCluster = errors.New("the backup showed the heartbeat of another running cluster, " +
		"such as a clone or the original of this one, so nothing is uploaded: " +
		"if this cluster is to keep that location, stop the other, and repeat `flotilla backup configure`")
)

// RefusalOf returns why a node whose watch is in the state w must not change the folder, or nil.
func RefusalOf(w heartbeat.Watch) error {
	switch {
	case w.Exclusion() == heartbeat.ByCluster:
		return errOtherCluster
	case w.Exclusion() == heartbeat.AsCutOff:
		return errCutOff
	case w.IsWaiting():
		return local.ErrHeartbeatPending
	}
	return nil
}

// Heartbeats reads the heartbeats of the locations that this node uses, and refuses changes to a
// folder in which another cluster may run. Package heartbeat defines the rules, and heartbeatSender
// sends the beats.
type Heartbeats struct {
	*local.Node
	forks *ForkDetector

	// Mu guards Own, watches, and the sighting in each watch.
	Mu sync.Mutex
	// Own holds the last tokens of this cluster. They are valid at any location, since one folder
	// may be reachable under several names. earlier holds the tokens that tokensFile listed at the
	// node's start.
	Own, earlier []string
	// watches is keyed by heartbeatName.
	watches map[string]*heartbeatWatch

	// epoch is the zero of the watches' clock.
	epoch time.Time
	// fileTurn is held while tokensFile is written.
	fileTurn chan struct{}
	// wasTold is set when a peer is about to store a beat, so that a look is due.
	wasTold atomic.Bool
	// inFile is the content of excludedFile. runHeartbeat owns it.
	inFile []string
	// silence notices if this node's beats do not reach the bucket.
	silence silence
}

// heartbeatWatch holds the latest sighting of one heartbeat.
type heartbeatWatch struct {
	// Turn is held during a look, so that the sightings are in order. It is a channel so that a
	// caller can give up.
	Turn chan struct{}
	seen contents.Sighting
}

// loadHeartbeats initializes h with the tokens and exclusions that earlier processes recorded.
func (h *Heartbeats) loadHeartbeats() {
	h.epoch, h.fileTurn = time.Now(), make(chan struct{}, 1)
	h.watches = map[string]*heartbeatWatch{}
	h.earlier, h.inFile = h.loadList(tokensFile), h.loadList(excludedFile)
	for _, name := range h.inFile {
		h.Update(name, func(seen *contents.Sighting) { seen.Watch = seen.Exclude() })
	}
}

// HeartbeatNameOf identifies the heartbeat of t's folder across all locations.
func HeartbeatNameOf(t *local.Target) string { return heartbeatName(t.Cluster, t.Settings) }

func heartbeatName(cluster wire.ClusterID, settings catalog.Backup) string {
	return records.HeartbeatKey(cluster, 0) + " at " + local.FolderOf(settings).Location
}

// exclusions returns the sorted names of the heartbeats that exclude this node until an operator
// ends that.
func (h *Heartbeats) exclusions() (names []string) {
	h.Mu.Lock()
	defer h.Mu.Unlock()
	for name, w := range h.watches {
		if w.seen.Exclusion() == heartbeat.ByCluster {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// Watch returns the watch of the heartbeat with that name, and creates it on first use.
func (h *Heartbeats) Watch(name string) *heartbeatWatch {
	h.Mu.Lock()
	defer h.Mu.Unlock()
	if h.watches[name] == nil {
		h.watches[name] = &heartbeatWatch{Turn: make(chan struct{}, 1)}
	}
	return h.watches[name]
}

// Update lets change edit the sighting of a heartbeat, and returns the result.
func (h *Heartbeats) Update(name string, change func(*contents.Sighting)) contents.Sighting {
	w := h.Watch(name)
	h.Mu.Lock()
	defer h.Mu.Unlock()
	change(&w.seen)
	return w.seen
}

// LastSighting returns what the node knows of the heartbeat of t's folder, without a request to the
// bucket.
func (h *Heartbeats) LastSighting(t *local.Target) contents.Sighting {
	return h.Update(HeartbeatNameOf(t), func(*contents.Sighting) {})
}

// CheckHeartbeat fails if the heartbeat does not let this node change t's folder, or cannot be
// read. It seldom makes a request, because runHeartbeat keeps the sighting of the present folder
// fresh.
func (h *Heartbeats) CheckHeartbeat(ctx context.Context, t *local.Target) (err error) {
	seen := h.LastSighting(t)
	if !seen.WasRead || h.isLookDue(seen, contents.HeartbeatInterval+2*contents.HeartbeatPoll) {
		seen, err = h.lookAtHeartbeat(ctx, t)
	}
	if err != nil {
		return err
	}
	return RefusalOf(seen.Watch)
}

// isLookDue reports whether seen is older than maxAge. If the node's refusal may end at any moment,
// a look is due sooner.
func (h *Heartbeats) isLookDue(seen contents.Sighting, maxAge time.Duration) bool {
	if seen.Exclusion() == heartbeat.AsCutOff && h.CatalogHasLeader() {
		return true
	} else if seen.IsWaiting() {
		maxAge = contents.HeartbeatPoll
	}
	return seen.Age() >= maxAge
}

// lookAtHeartbeat reads the heartbeat of t's folder, and returns what the node then knows of it.
func (h *Heartbeats) lookAtHeartbeat(ctx context.Context, t *local.Target) (contents.Sighting, error) {
	name := HeartbeatNameOf(t)
	turn := h.Watch(name).Turn
	select {
	case turn <- struct{}{}:
		defer func() { <-turn }()
	case <-ctx.Done():
		return contents.Sighting{}, ctx.Err()
	}

	last, began := h.LastSighting(t), time.Now()
	beat, err := last.Read(ctx, HeartbeatKeysOf(t))
	if err != nil {
		h.Update(name, func(seen *contents.Sighting) {
			seen.Watch, seen.LookedAt, seen.WasRead = seen.Fail(), began, false
		})
		return contents.Sighting{}, err
	}

	look := contents.LookOf(beat, h.epoch, began)
	look.Origin, look.HasLeader = h.identify(ctx, beat.Token, last.Watch)
	if ctx.Err() != nil {
		return contents.Sighting{}, ctx.Err() // The peers got no time to answer.
	}
	if look.Origin == heartbeat.Own {
		// However many later beats fail, the nodes must still recognize the one in the bucket.
		h.Remember(beat.Token)
	}
	mayBeOthers := beat.Token != "" && look.Origin != heartbeat.Own
	if mayBeOthers && beat != last.Beat && !last.LookedAt.IsZero() {
		h.forks.forgetListing(t) // The sender may have uploaded since.
	}
	return h.Update(name, func(seen *contents.Sighting) {
		seen.Watch, seen.Beat, seen.LookedAt, seen.WasRead = seen.Next(look), beat, began, true
	}), nil
}

// identify returns the fields Origin and HasLeader for a look that found token.
func (h *Heartbeats) identify(
	ctx context.Context,
	token string,
	w heartbeat.Watch,
) (_ heartbeat.Origin, hasLeader bool) {
	if token == "" {
		return heartbeat.Unknown, w.Exclusion() == heartbeat.AsCutOff && h.ConfirmCatalog(ctx)
	}
	wasOwn := w.Last().Token == token && w.Last().Origin == heartbeat.Own
	if wasOwn || h.originOf(token) == heartbeat.Own {
		return heartbeat.Own, false
	}
	// Confirm the catalog first, so that a node that just returned to its cluster reaches the peers
	// that know the token.
	hasLeader = h.ConfirmCatalog(ctx)
	return h.askOrigin(ctx, token), hasLeader
}

// HeartbeatKeysOf gives access to the heartbeat of t's folder. It bypasses the check of t's writes,
// which itself depends on the heartbeat.
func HeartbeatKeysOf(t *local.Target) contents.HeartbeatKeys {
	return contents.HeartbeatKeys{Bucket: local.WithoutCheck(t.Bucket), Cluster: t.Cluster, Location: t.Settings.To}
}
