package timeline

import (
	"cmp"
	"errors"
	"fmt"
	"sync"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/format/level"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
)

// If the heartbeat cannot be stored, a clone can take over the folder, although the uploads may
// continue as if all were well. So the node reports that failure separately.

var errBeatStalls = errors.New("the bucket does not answer in time")

// silence measures how long the node that must send the heartbeat has been unable to store a beat.
type silence struct {
	mu sync.Mutex
	// since is when the node stored its last beat, or began to try. It is zero while it is not this
	// node's turn to beat.
	since time.Time
	// cause is the last failure since then, or nil.
	cause error
}

// begin starts the measurement, unless it is already running.
func (s *silence) begin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.since.IsZero() {
		s.since, s.cause = time.Now(), nil
	}
}

func (s *silence) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.since = time.Time{}
}

// record notes the result of an attempt to beat.
func (s *silence) record(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cause = err
	if err == nil && !s.since.IsZero() {
		s.since = time.Now()
	}
}

// Failure returns why this node stored no beat during the last contents.HeartbeatLapse. It
// returns nil if the node stored one, or need not. It judges by the time, so that it also notices a
// request that hangs.
func (h *Heartbeats) Failure() error {
	if !h.Leads(wire.MetadataGroup) {
		return nil
	}
	quiet := &h.silence
	quiet.mu.Lock()
	defer quiet.mu.Unlock()
	if quiet.since.IsZero() || time.Since(quiet.since) < contents.HeartbeatLapse {
		return nil
	}
	return cmp.Or(quiet.cause, errBeatStalls)
}

// Findings returns the warning for status while the heartbeat cannot be stored.
func (h *Heartbeats) Findings() []protocol.Finding {
	err := h.Failure()
	if err == nil {
		return nil
	}
	self := h.Host.NodeID()
	text := phrase.Of("node %d stores no heartbeat, so a clone of this cluster could take the backup over: %s",
		self, phrase.Detail(fmt.Sprintf("%.*s", local.MaxCauseLength, err)))
	next := phrase.Next("fix_heartbeat", "fix the cause, and start no clone until then; "+h.heartbeatNeeds())
	return []protocol.Finding{emit.OnNode(self, findings.BackupUnguarded, text, next)}
}

// heartbeatNeeds says what a bucket must allow, for an operator whose bucket refuses the beats.
func (h *Heartbeats) heartbeatNeeds() string {
	const rights = "the nodes must be able to read, list, write and delete below heartbeats/"
	if h.Host.View().Level() >= level.Version11 {
		return rights
	}
	return rights + ", and if the bucket limits the versions of an object, run `" + level.FinalizeCommand + "`"
}

// logFailure logs when a failure of the heartbeat begins and when it ends.
func (h *heartbeatSender) logFailure() {
	err := h.heartbeats.Failure()
	switch {
	case err != nil && !h.isFailing:
		h.Log.Warn("the backup's heartbeat cannot be stored", "error", err)
	case err == nil && h.isFailing:
		h.Log.Info("the backup's heartbeat no longer fails")
	}
	h.isFailing = err != nil
}
