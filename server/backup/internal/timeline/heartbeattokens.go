package timeline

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
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
)

// A beat's token shows where the beat comes from. The sender tells all nodes each token before it
// stores the beat. A token in the memory of a running node is the cluster's own, since a copy of
// the disks does not include that memory.
//
// The nodes also write the tokens to their disks. Such a token permits nothing, because a clone
// knows it too. But after a restart it shows that a beat was sent earlier, however late the bucket
// stores it. So no number of stalled uploads makes a cluster take itself for a clone.

const (
	// maxTokens is how many tokens a node remembers. They cover a quarter of an hour.
	maxTokens = 100
	// tokensFile lists the last tokens that the node was told.
	tokensFile = "backup-beats"
)

var (
	// tellBeatService tells a node of a beat that is its cluster's own.
	tellBeatService = peerrpc.NewService("backup.beat", peerrpc.Record[ownBeat](&local.Codec), peerrpc.Empty)
	// askBeatService asks a node whether its running process was told of a beat.
	askBeatService = peerrpc.NewService(
		"backup.knows-beat", peerrpc.Record[ownBeat](&local.Codec), peerrpc.Record[beatKnown](&local.Codec),
	)
	// askEarlierBeatService asks a node whether one of its earlier processes was told of a beat.
	askEarlierBeatService = peerrpc.NewService(
		"backup.knew-beat", peerrpc.Record[ownBeat](&local.Codec), peerrpc.Record[beatKnown](&local.Codec),
	)
)

// ownBeat is the request of the services above.
type ownBeat struct {
	Token string `max:"name"`
	// Admits is empty, or the heartbeatName of a folder whose exclusion the operator ended.
	Admits string
}

type beatKnown struct{ IsKnown bool }

// originOf returns what this node knows of a token.
func (h *Heartbeats) originOf(token string) heartbeat.Origin {
	h.Mu.Lock()
	defer h.Mu.Unlock()
	switch {
	case slices.Contains(h.Own, token):
		return heartbeat.Own
	case slices.Contains(h.earlier, token):
		return heartbeat.Earlier
	}
	return heartbeat.Unknown
}

// Remember records token as the newest of the cluster's own.
func (h *Heartbeats) Remember(token string) {
	h.Mu.Lock()
	defer h.Mu.Unlock()
	others := slices.DeleteFunc(h.Own, func(known string) bool { return known == token })
	h.Own = lastTokens(append(others, token))
}

func lastTokens(tokens []string) []string { return tokens[max(len(tokens)-maxTokens, 0):] }

// storeTokens brings tokensFile up to date, unless ctx ends first.
func (h *Heartbeats) storeTokens(ctx context.Context) {
	select {
	case h.fileTurn <- struct{}{}:
		defer func() { <-h.fileTurn }()
	case <-ctx.Done():
		return
	}
	h.Mu.Lock()
	tokens := lastTokens(slices.Concat(h.earlier, h.Own))
	h.Mu.Unlock()
	text, _ := json.Marshal(tokens) // Strings always encode.
	// The host reports a failing disk. The beat matters more than its record, so it is sent anyway.
	_ = fileutil.WriteAtomic(filepath.Join(h.Dir, tokensFile), text)
}

// loadList returns the JSON list in a file of the data directory, or nil.
func (h *Heartbeats) loadList(file string) (list []string) {
	text, err := os.ReadFile(filepath.Join(h.Dir, file))
	if err == nil {
		err = json.Unmarshal(text, &list)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		h.Log.Warn("a file of the backup is not used", "file", file, "error", err)
	}
	return list
}

// tellBeat tells all reachable nodes of a beat, including this one. A node that misses the call
// asks the others later.
func (h *Heartbeats) tellBeat(ctx context.Context, beat ownBeat) {
	h.Remember(beat.Token)
	ctx, cancel := context.WithTimeout(ctx, local.GossipTimeout)
	defer cancel()
	tellBeatService.Gather(ctx, h.Host, h.Host.Reached(), beat)
}

func (h *Heartbeats) serveTellBeat(ctx context.Context, _ flotilla.NodeID, beat ownBeat) (none peerrpc.None, _ error) {
	h.Remember(beat.Token)
	if beat.Admits != "" {
		h.Update(beat.Admits, func(seen *contents.Sighting) { seen.Watch = seen.Admit() })
	}
	h.wasTold.Store(true)
	h.storeTokens(ctx)
	return none, nil
}

func (h *Heartbeats) serveAskBeat(_ context.Context, _ flotilla.NodeID, beat ownBeat) (beatKnown, error) {
	return beatKnown{h.originOf(beat.Token) == heartbeat.Own}, nil
}

func (h *Heartbeats) serveAskEarlierBeat(_ context.Context, _ flotilla.NodeID, beat ownBeat) (beatKnown, error) {
	return beatKnown{h.originOf(beat.Token) == heartbeat.Earlier}, nil
}

// askOrigin returns what the reachable nodes know of a token.
func (h *Heartbeats) askOrigin(ctx context.Context, token string) heartbeat.Origin {
	isKnown := func(service peerrpc.Service[ownBeat, beatKnown]) bool {
		ctx, cancel := context.WithTimeout(ctx, local.GossipTimeout)
		defer cancel()
		for a := range service.Each(ctx, h.Host, h.Host.Reached(), ownBeat{Token: token}) {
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
