package flotilla

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/birth"
	"flotilla/catalog/starts"
	"flotilla/internal/eventlog"
	"flotilla/internal/pause"
	"flotilla/internal/scrub"
	"flotilla/quictransport"
	"flotilla/raft"
	"flotilla/raft/logstore"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// replaceWait bounds how long Open waits for the cluster to take this node in anew, when its log cannot be opened at all.
const replaceWait = time.Minute

// damaged reports whether err means that a replica has lost data, which peers can supply again. A failed machine does not count,
// because it would fail again on the same log. Neither does a replica that the node may yet bring back by itself.
func damaged(err error) bool {
	if multiraft.Passing(err) {
		return false
	}
	var record *logstore.CorruptionError
	var known *logstore.QuarantineError
	return errors.As(err, &record) || errors.As(err, &known) || errors.Is(err, snapshotstream.ErrCorrupt) || errors.Is(err, raft.ErrInconsistent) ||
		errors.Is(err, ErrDamaged) || errors.Is(err, multiraft.ErrLogUnread) || multiraft.Outvoted(err)
}

// KeyspaceFiles is what a node needs of the store in which keyspaces keep their files. The node looks for it in
// Config.EtcdFiles, which package server/keyspaces sets.
type KeyspaceFiles interface {
	// Identify tells the store the cluster whose files it holds. Open calls it before the first machine is made.
	Identify(cluster wire.ClusterID)
	// Scrub reads all files once, and returns how many bytes it read and how many files it found damaged. It reports those
	// itself. It calls wait with the size of each piece, and ends if that fails. One call runs at a time.
	Scrub(wait func(bytes int) error) (bytes int64, damaged int, err error)
}

// ReportDamage says that the stored state of a group's machine is corrupt. It has the effect of ErrDamaged, or of ErrReopen if cause
// is one. It does not block.
func (h *Host) ReportDamage(id GroupID, cause error) {
	h.quarantine(id, fmt.Errorf("%w: %w", ErrDamaged, cause))
}

func (h *Host) quarantine(id GroupID, cause error) {
	h.engine.Quarantine(id, cause)
	h.steward.Wake()
}

func (h *Host) newScrubber() *scrub.Scrubber {
	var keyspaces func(func(int) error) (int64, int, error)
	if files, ok := h.cfg.EtcdFiles.(KeyspaceFiles); ok {
		keyspaces = files.Scrub
	}
	return scrub.New(scrub.Config{
		Interval: h.cfg.ScrubInterval, Log: h.store, Snapshots: h.snapshots, Keyspaces: keyspaces, Busy: h.engine.Busy,
		Damaged: h.quarantine,
		Remake: func(ctx context.Context, g GroupID) error {
			_, err := h.engine.MakeAnySnapshot(ctx, g)
			return err
		},
		Events: func(e scrub.Event) { eventlog.Write(h.log, levelOf(e), "scrub", e) },
	})
}

// replaceDisk asks the cluster to give up this node's data, then marks the directory so that the next Open empties it and joins.
// Nothing changes before the cluster has agreed.
func (h *Host) replaceDisk(ctx context.Context) error {
	j := h.joiner()
	j.Generation = h.successor
	if h.transport != nil {
		j.Ask = h.transport.AskJoin
	}
	if err := j.Replace(ctx, h.tls, h.catalog.View(), h.cfg.Dir); err != nil {
		return err
	}
	h.giveUp(fmt.Errorf("node %d: %w", h.identity.NodeID, ErrSuperseded))
	return nil
}

// replaceUnreadable calls replaceDisk if why, the error from opening the log, is a corruption.
func (h *Host) replaceUnreadable(ctx context.Context, why error) error {
	if !errors.As(why, new(*logstore.CorruptionError)) || !h.catalog.View().Born {
		return why
	}
	h.log.Error("the log cannot be opened: the cluster is asked to take this node in anew", "error", why)
	late := fmt.Errorf("the other nodes have not taken it in within %v: %w", replaceWait, context.DeadlineExceeded)
	ctx, cancel := context.WithTimeoutCause(ctx, replaceWait, late)
	defer cancel()
	if err := h.replaceDisk(ctx); err != nil {
		return errors.Join(why, err)
	}
	return errors.Join(h.Err(), why)
}

// ErrReverted says that the data directory is an older copy of itself or a clone: it lacks votes or entries that other nodes have
// seen it store. It comes with an *UnsafeError if the node cannot join anew by itself.
var ErrReverted = starts.ErrReverted

// A reverted node waits dialWait plus dialElections election timeouts for a peer to dial it. A peer that misses a node dials it
// about once a second.
const (
	dialWait      = 10 * time.Second
	dialElections = 5
)

// openStarts adds this start to the directory's record, before any peer can hear of it.
func (h *Host) openStarts(context.Context) (err error) {
	h.starts, err = starts.Open(starts.Config{
		Dir: h.cfg.Dir, Generation: h.identity.Generation, Incarnation: h.start, Commits: h.store.Commits, Trouble: h.startsTrouble,
	})
	if err != nil {
		return err
	}
	isPeer := func(n catalog.Node) bool { return n.ID != h.identity.NodeID && n.State != catalog.NodeRemoved }
	if why := h.starts.Err(); why != nil && !slices.ContainsFunc(h.catalog.View().Topology.Nodes, isPeer) {
		return errors.Join(why, &UnsafeError{
			What: "no other node has what is missing",
			Next: fmt.Sprintf("put the newer files back if there are any, then remove the file %q from the directory to go on with what is there", starts.FileName),
		})
	}
	return nil
}

// closeStarts saves the last counts. If that fails the record is a second old, as after a crash, so Close succeeds all the same.
func (h *Host) closeStarts(context.Context) error {
	if err := h.starts.Save(); err != nil {
		h.startsTrouble(err)
	}
	return nil
}

func (h *Host) startsTrouble(err error) { h.log.Warn("record of starts", "error", err) }

// refusedElections is for how many election timeouts most peers must refuse the data directory before the node believes them.
// It gives peers with a lagging catalog time to catch up.
const refusedElections = 5

// watchRefusals detects an image from before the node last joined anew. Peers keep no starts of that generation, so their
// refusal is the only evidence. It counts only while no peer accepts this process.
func (h *Host) watchRefusals() {
	for refused := 0; refused <= refusedElections; {
		if pause.For(h.life, h.cfg.ElectionTimeout) != nil {
			return
		}
		refused++
		if !h.replaced.Reached(h.identity.NodeID, h.catalog.View()) || len(h.connected()) > 0 {
			refused = 0
		}
	}
	h.starts.Revert(fmt.Sprintf("most peers know node %d by a data directory that has replaced this one", h.identity.NodeID))
}

// watchStarts waits for evidence that the data directory is reverted. The node then falls silent at once. If peers look for the
// node here, it joins anew as after a lost disk; if they do not, it may be a clone beside the real node, and fails.
func (h *Host) watchStarts() {
	select {
	case <-h.starts.Reverted():
	case <-h.life.Done():
		return
	}
	why := h.starts.Err()
	dialed := h.transport.Withdraw(why.Error())
	h.log.Error("this node's data contradicts what it stored before: it takes no part, and joins anew when the others agree", "error", why)
	h.standStill(why)
	select {
	case <-dialed:
		if err := h.replaceDisk(h.life); err != nil && h.life.Err() == nil {
			h.fail(errors.Join(why, &UnsafeError{What: err.Error(), Next: "start the node with an empty directory to join anew"}))
		}
	case <-time.After(dialWait + dialElections*h.cfg.ElectionTimeout):
		h.fail(errors.Join(why, &UnsafeError{
			What: fmt.Sprintf("no peer looks for node %d at %s", h.identity.NodeID, h.cfg.Listen),
			Next: "if the node runs elsewhere, discard this copy; if not, start it at its registered address while the others run",
		}))
	case <-h.life.Done():
	}
}

// standStill takes every replica out of service. It also stops the steward, which would make and destroy replicas by a catalog
// that is out of date.
func (h *Host) standStill(why error) {
	h.stopSteward()
	for _, g := range h.store.Groups() {
		h.engine.Quarantine(g.Group, why)
	}
}

// heedRefusal acts on refusals that concern this node's identity: it was removed, replaced or cloned.
func (h *Host) heedRefusal(e quictransport.Event) {
	if h.noteSplit(e) {
		return
	}
	switch self := h.identity.NodeID; { // one peer's word is not enough: it may lie
	case e.Said() == quictransport.ReasonGeneration && h.meta.generation(self) != h.identity.Generation:
		h.giveUp(birth.RefusedGeneration(self))
	case e.Said() == quictransport.ReasonGeneration:
		h.replaced.Note(e.Peer)
	case e.Kind == quictransport.EventConnected:
		h.replaced.Retract(e.Peer)
	case e.Said() == quictransport.ReasonClone && len(h.connected()) == 0:
		h.starts.Revert(fmt.Sprintf("node %d is connected to another process of node %d", e.Peer, self))
	case e.Said() == quictransport.ReasonRemoved:
		h.removed.Note(e.Peer)
		if h.removed.Reached(self, h.meta.View()) {
			h.fail(fmt.Errorf("node %d: %w", self, ErrRemoved))
		}
	}
}
