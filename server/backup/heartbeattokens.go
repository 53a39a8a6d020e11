package backup

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"flotilla"
	"flotilla/internal/admin/heartbeat"
	"flotilla/internal/sys/fileutil"
	"flotilla/quictransport/peerrpc"
)

// This file tells where a beat comes from. The sender tells all nodes each token before it stores
// the beat. A token in the memory of a running node is the cluster's own, since a copy of the disks
// lacks that memory.
//
// The nodes also write the tokens to their disks. Such a token permits nothing, because a clone has
// it too. But after a restart it shows that a beat was sent before, however late the bucket stores
// it. So no number of stalled uploads makes a cluster take itself for a clone.

const (
	// maxTokens is how many tokens a node remembers. They cover a quarter of an hour.
	maxTokens = 100
	// tokensFile lists the last tokens that the node was told.
	tokensFile = "backup-beats"
)

var (
	// tellBeatService tells a node of a beat that is its cluster's own.
	tellBeatService = peerrpc.NewService("backup.beat", peerrpc.Record[ownBeat](&codec), peerrpc.Empty)
	// askBeatService asks a node whether its running process was told of a beat.
	askBeatService = peerrpc.NewService(
		"backup.knows-beat", peerrpc.Record[ownBeat](&codec), peerrpc.Record[beatKnown](&codec),
	)
	// askEarlierBeatService asks a node whether an earlier process was.
	askEarlierBeatService = peerrpc.NewService(
		"backup.knew-beat", peerrpc.Record[ownBeat](&codec), peerrpc.Record[beatKnown](&codec),
	)
)

// ownBeat is the request of the services above.
type ownBeat struct {
	Token string `max:"name"`
	// Admits, unless it is empty, is the heartbeatName of a folder from which the operator has
	// ended the exclusion.
	Admits string
}

type beatKnown struct{ IsKnown bool }

// originOf returns what this node knows of a token.
func (h *heartbeats) originOf(token string) heartbeat.Origin {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case slices.Contains(h.own, token):
		return heartbeat.Own
	case slices.Contains(h.earlier, token):
		return heartbeat.Earlier
	}
	return heartbeat.Unknown
}

// remember makes token the newest of the cluster's own.
func (h *heartbeats) remember(token string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	others := slices.DeleteFunc(h.own, func(known string) bool { return known == token })
	h.own = lastTokens(append(others, token))
}

func lastTokens(tokens []string) []string { return tokens[max(len(tokens)-maxTokens, 0):] }

// storeTokens brings tokensFile up to date, unless ctx ends first.
func (h *heartbeats) storeTokens(ctx context.Context) {
	select {
	case h.fileTurn <- struct{}{}:
		defer func() { <-h.fileTurn }()
	case <-ctx.Done():
		return
	}
	h.mu.Lock()
	tokens := lastTokens(slices.Concat(h.earlier, h.own))
	h.mu.Unlock()
	text, _ := json.Marshal(tokens) // Strings always encode.
	// The host reports a failing disk. The beat matters more than its record, so it goes ahead.
	_ = fileutil.WriteAtomic(filepath.Join(h.dir, tokensFile), text)
}

// loadList returns the JSON list in a file of the data directory, or nil.
func (h *heartbeats) loadList(file string) (list []string) {
	text, err := os.ReadFile(filepath.Join(h.dir, file))
	if err == nil {
		err = json.Unmarshal(text, &list)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		h.log.Warn("a file of the backup is not used", "file", file, "error", err)
	}
	return list
}

// tellBeat tells all nodes in reach, including this one. One that misses it asks the others.
func (h *heartbeats) tellBeat(ctx context.Context, beat ownBeat) {
	h.remember(beat.Token)
	ctx, cancel := context.WithTimeout(ctx, gossipTimeout)
	defer cancel()
	tellBeatService.Gather(ctx, h.host, h.host.Reached(), beat)
}

func (h *heartbeats) serveTellBeat(ctx context.Context, _ flotilla.NodeID, beat ownBeat) (none peerrpc.None, _ error) {
	h.remember(beat.Token)
	if beat.Admits != "" {
		h.update(beat.Admits, func(seen *sighting) { seen.Watch = seen.Admit() })
	}
	h.wasTold.Store(true)
	h.storeTokens(ctx)
	return none, nil
}

func (h *heartbeats) serveAskBeat(_ context.Context, _ flotilla.NodeID, beat ownBeat) (beatKnown, error) {
	return beatKnown{h.originOf(beat.Token) == heartbeat.Own}, nil
}

func (h *heartbeats) serveAskEarlierBeat(_ context.Context, _ flotilla.NodeID, beat ownBeat) (beatKnown, error) {
	return beatKnown{h.originOf(beat.Token) == heartbeat.Earlier}, nil
}

// askOrigin returns what the nodes in reach know of a token.
func (h *heartbeats) askOrigin(ctx context.Context, token string) heartbeat.Origin {
	isKnown := func(service peerrpc.Service[ownBeat, beatKnown]) bool {
		ctx, cancel := context.WithTimeout(ctx, gossipTimeout)
		defer cancel()
		for a := range service.Each(ctx, h.host, h.host.Reached(), ownBeat{Token: token}) {
			if a.Reply.IsKnown {
				return true
			}
		}
		return false
	}
	switch {
	case isKnown(askBeatService):
		return heartbeat.Own
	case h.originOf(token) == heartbeat.Earlier, isKnown(askEarlierBeatService):
		return heartbeat.Earlier
	}
	return heartbeat.Unknown
}
