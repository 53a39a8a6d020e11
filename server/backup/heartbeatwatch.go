package backup

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/storage"
)

// This file decides from the heartbeat (see heartbeat.go) whether a node may change a folder. A
// beat is the cluster's own if this node, or one that it reaches, was told its token. Any other
// beat is foreign. The rules are:
//
//  1. A node may write under its own beat, under a beat that is marked as stopped, and without any.
//  2. Under a foreign beat it waits until that has stood still for heartbeatLapse. This is what
//     happens after a crash of all nodes.
//  3. A node that sees one foreign beat follow another is excluded, even if the beats then end. An
//     own beat ends that, and so does `backup configure`.
//  4. A node without a leader of group 0 may only be cut off from its own cluster. So if it had
//     none at either of those beats, its exclusion also ends when it gets one, as by a recovery.

// maxOwnTokens is how many tokens a node remembers.
const maxOwnTokens = 16

// These errors refuse a change of the folder. The first passes by itself, and is no failure.
var (
	errHeartbeatPending = errors.New("the backup has a heartbeat from before this node's start, " +
		"or from another cluster, and the node waits to see whether the heartbeat continues")
	errCutOff = errors.New("the backup has had the heartbeat of nodes that this one does not reach, " +
		"so it uploads nothing until it reaches them, or the cluster is recovered")
	errOtherCluster = errors.New("the backup has had the heartbeat of another running cluster, " +
		"such as a clone or the original of this one, so nothing is uploaded: " +
		"if this cluster is to keep that location, stop the other, and repeat `flotilla backup configure`")
)

var (
	// tellBeatService tells a node of a beat that is its cluster's own.
	tellBeatService = peerrpc.NewService("backup.beat", peerrpc.Record[ownBeat](&codec), peerrpc.Empty)
	// askBeatService asks a node whether it was told of a beat.
	askBeatService = peerrpc.NewService(
		"backup.knows-beat", peerrpc.Record[ownBeat](&codec), peerrpc.Record[beatKnown](&codec),
	)
)

// ownBeat is the request of tellBeatService and askBeatService.
type ownBeat struct {
	Token string `max:"name"`
	// Admits, unless it is empty, is the heartbeatName of a folder from which the operator has
	// ended the exclusion.
	Admits string
}

type beatKnown struct{ IsKnown bool }

// exclusion says why a node stays out of a folder.
type exclusion int

const (
	notExcluded       exclusion = iota
	excludedAsCutOff            // until the node has a leader of group 0
	excludedByCluster           // another cluster has run while this one had a leader
)

// sighting is what a node knows of one heartbeat.
type sighting struct {
	// beat is the last that was read, and is zero if there was none. hadLeader says that it was
	// foreign, and that the node then had a leader of group 0.
	beat             records.Heartbeat
	isOwn, hadLeader bool
	// isStill says that nobody sends the heartbeat any more.
	isStill   bool
	exclusion exclusion
	// lookedAt is when the last look began. since is from when on all looks have found beat. It is
	// zero if the last has failed, because the sender may not have reached the bucket either.
	lookedAt, since time.Time
}

// refusal returns why the node must not change the folder, or nil.
func (s sighting) refusal() error {
	switch {
	case s.exclusion == excludedByCluster:
		return errOtherCluster
	case s.exclusion == excludedAsCutOff:
		return errCutOff
	case s.isForeign() && !s.isStill:
		return errHeartbeatPending
	}
	return nil
}

func (s sighting) isForeign() bool { return s.beat.Token != "" && !s.isOwn }

// next returns what the node knows after a further look. That has set the fields beat, isOwn,
// hadLeader and lookedAt of now, and its since to when the bucket has answered.
func (s sighting) next(now sighting) sighting {
	isSame := now.beat == s.beat
	if isSame && !s.since.IsZero() {
		now.since = s.since
	}
	hasLapsed := (isSame && s.isStill) || now.lookedAt.Sub(now.since) >= heartbeatLapse
	now.isStill = now.beat.Token == "" || now.beat.Stopped || hasLapsed

	hasAdvanced := !isSame && s.isForeign() && now.isForeign()
	switch {
	case now.isOwn:
		now.exclusion = notExcluded
	case s.exclusion == excludedByCluster, hasAdvanced && s.hadLeader && now.hadLeader:
		now.exclusion = excludedByCluster
	case hasAdvanced, s.exclusion == excludedAsCutOff && !now.hadLeader:
		now.exclusion = excludedAsCutOff
	}
	return now
}

// heartbeats is what a node knows of the heartbeats at all places that it has looked at.
type heartbeats struct {
	// mu guards own and watches, and each sighting there.
	mu sync.Mutex
	// own has the last tokens of this cluster. They hold at any place, since a folder may have
	// several names.
	own []string
	// watches is keyed by heartbeatName.
	watches map[string]*heartbeatWatch
	// wasTold says that a peer is about to store a beat, so that a look is due.
	wasTold atomic.Bool
	// inFile is the content of excludedFile. runHeartbeat owns it.
	inFile []string
}

type heartbeatWatch struct {
	// turn is held during a look, so that the sightings are in order. It is a channel so that a
	// caller can give up.
	turn chan struct{}
	seen sighting
}

// heartbeatName identifies the heartbeat of t's folder among those of all places.
func (t *target) heartbeatName() string { return heartbeatName(t.cluster, t.settings) }

func heartbeatName(cluster wire.ClusterID, settings catalog.Backup) string {
	return records.HeartbeatKey(cluster) + " at " + backupLocationOf(settings).place
}

// exclusions returns the sorted names of the heartbeats that keep this node out for good.
func (h *heartbeats) exclusions() (names []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for name, w := range h.watches {
		if w.seen.exclusion == excludedByCluster {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

func (h *heartbeats) watch(name string) *heartbeatWatch {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.watches == nil {
		h.watches = map[string]*heartbeatWatch{}
	}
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
	return h.update(t.heartbeatName(), func(*sighting) {})
}

func (h *heartbeats) knows(token string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Contains(h.own, token)
}

func (h *heartbeats) remember(token string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !slices.Contains(h.own, token) {
		h.own = append(h.own[max(len(h.own)+1-maxOwnTokens, 0):], token)
	}
}

// tellBeat tells all nodes in reach, including this one. One that misses it asks the others.
func (s *Shipper) tellBeat(ctx context.Context, beat ownBeat) {
	s.heartbeats.remember(beat.Token)
	ctx, cancel := context.WithTimeout(ctx, gossipTimeout)
	defer cancel()
	tellBeatService.Gather(ctx, s.host, s.host.Reached(), beat)
}

func (s *Shipper) serveTellBeat(_ context.Context, _ flotilla.NodeID, beat ownBeat) (none peerrpc.None, _ error) {
	s.heartbeats.remember(beat.Token)
	if beat.Admits != "" {
		s.heartbeats.update(beat.Admits, func(seen *sighting) { seen.exclusion = notExcluded })
	}
	s.heartbeats.wasTold.Store(true)
	return none, nil
}

func (s *Shipper) serveAskBeat(_ context.Context, _ flotilla.NodeID, beat ownBeat) (beatKnown, error) {
	return beatKnown{s.heartbeats.knows(beat.Token)}, nil
}

// peerKnows reports whether a node in reach was told of the token. This node then remembers it too.
func (s *Shipper) peerKnows(ctx context.Context, token string) bool {
	ctx, cancel := context.WithTimeout(ctx, gossipTimeout)
	defer cancel()
	for a := range askBeatService.Each(ctx, s.host, s.host.Reached(), ownBeat{Token: token}) {
		if a.Reply.IsKnown {
			s.heartbeats.remember(token)
			return true
		}
	}
	return false
}

// checkHeartbeat fails if the heartbeat does not let this node change t's folder, or cannot be
// read. runHeartbeat keeps the sighting of the present folder fresh, so it seldom makes a request.
func (s *Shipper) checkHeartbeat(ctx context.Context, t *target) (err error) {
	seen := s.heartbeats.lastSighting(t)
	if seen.since.IsZero() || s.isLookDue(seen, heartbeatInterval+2*heartbeatPoll) {
		seen, err = s.lookAtHeartbeat(ctx, t)
	}
	if err != nil {
		return err
	}
	return seen.refusal()
}

// isLookDue reports whether seen is older than maxAge, or than heartbeatPoll if the node's refusal
// may end at any moment.
func (s *Shipper) isLookDue(seen sighting, maxAge time.Duration) bool {
	if seen.exclusion == excludedAsCutOff && s.catalogHasLeader() {
		return true
	} else if errors.Is(seen.refusal(), errHeartbeatPending) {
		maxAge = heartbeatPoll
	}
	// The monotonic clock may stand still while a virtual machine is paused, so ask both clocks.
	now := time.Now()
	return max(now.Sub(seen.lookedAt), now.Round(0).Sub(seen.lookedAt)) >= maxAge
}

// lookAtHeartbeat reads the heartbeat of t's folder, and returns what the node then knows of it.
func (s *Shipper) lookAtHeartbeat(ctx context.Context, t *target) (_ sighting, err error) {
	name := t.heartbeatName()
	turn := s.heartbeats.watch(name).turn
	select {
	case turn <- struct{}{}:
		defer func() { <-turn }()
	case <-ctx.Done():
		return sighting{}, ctx.Err()
	}

	last, now := s.heartbeats.lastSighting(t), sighting{lookedAt: time.Now()}
	now.beat, err = getHeartbeat(ctx, t.bucket, t.cluster)
	now.since = time.Now()
	if err != nil {
		s.heartbeats.update(name, func(seen *sighting) { seen.lookedAt, seen.since = now.lookedAt, time.Time{} })
		return sighting{}, err
	}

	token := now.beat.Token
	now.isOwn = token != "" && (s.heartbeats.knows(token) || (last.isOwn && last.beat.Token == token))
	if now.isForeign() || last.exclusion == excludedAsCutOff {
		// In this order, a node that has just returned to its cluster reaches the peers that know.
		now.hadLeader = s.confirmCatalog(ctx)
		now.isOwn = now.isOwn || (token != "" && s.peerKnows(ctx, token))
	}
	if ctx.Err() != nil {
		return sighting{}, ctx.Err() // The peers have had no time to answer.
	}
	if now.isForeign() && now.beat != last.beat && !last.lookedAt.IsZero() {
		s.forgetListing(t) // The sender may have uploaded since.
	}
	return s.heartbeats.update(name, func(seen *sighting) { *seen = seen.next(now) }), nil
}

// getHeartbeat returns the zero value if the folder has no heartbeat. One that the bucket has
// archived is as good as none, since only old objects are archived.
func getHeartbeat(ctx context.Context, b bucket.Bucket, cluster wire.ClusterID) (none records.Heartbeat, _ error) {
	body, err := b.Get(ctx, records.HeartbeatKey(cluster), 0, records.MaxHeartbeatBytes)
	if errors.Is(err, bucket.ErrMissing) || errors.Is(err, storage.ErrArchived) {
		return none, nil
	} else if err != nil {
		return none, err
	}
	defer body.Close()
	object, err := io.ReadAll(body)
	if err != nil {
		return none, err
	}
	return records.DecodeHeartbeat(object), nil
}
