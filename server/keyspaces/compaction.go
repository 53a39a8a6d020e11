package keyspaces

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla"
	"flotilla/internal/etcdfield"
	"flotilla/mvcc/mvccwire"
)

const (
	// maxCompacting is the number of keyspaces whose compactions may be under way at once.
	maxCompacting = 8
	// compactTimeout bounds one proposal. The next round repeats it.
	compactTimeout = 5 * time.Second
	// autoCompaction names this work in the report of a panic.
	autoCompaction = "the automatic compaction"
)

// Retention is the history that AutoCompact keeps. If both fields are set, it keeps what either asks for.
type Retention struct {
	// Age keeps every revision that was the current one within this time.
	Age time.Duration
	// Revisions keeps this many revisions before the current one.
	Revisions int64
}

// interval is the time between two rounds of compactions.
func (r Retention) interval() time.Duration {
	if r.Age <= 0 {
		return 5 * time.Minute
	}
	return min(max(r.Age/10, 100*time.Millisecond), time.Hour)
}

// AutoCompact has the node compact the keyspaces that it leads. With a zero Retention it does nothing.
// Call it once, after Start, and alike on every node.
func (n *Node) AutoCompact(r Retention) {
	if r.Age <= 0 && r.Revisions <= 0 {
		return
	}
	n.log.Info("automatic compaction discards older history of every keyspace that this node leads", "age", r.Age, "revisions", r.Revisions)
	var timelines map[flotilla.GroupID]timeline
	n.every(r.interval(), func() { timelines = n.compactAll(r, timelines) })
}

// compactAll is one round. Followers keep timelines too, so that a change of leader delays nothing.
func (n *Node) compactAll(r Retention, before map[flotilla.GroupID]timeline) map[flotilla.GroupID]timeline {
	after := make(map[flotilla.GroupID]timeline, len(before))
	var proposals errgroup.Group
	proposals.SetLimit(maxCompacting)
	for _, g := range n.store.Groups() {
		machine, line := n.store.Lookup(g), before[g]
		if machine == nil || n.life.Err() != nil || n.guard.Suspended(g) {
			continue
		}
		var revision int64
		_ = n.guard.Attempt(g, autoCompaction, func() error { revision = line.due(r, machine.Summary(), time.Now()); return nil })
		after[g] = line
		if replica, _ := n.host.Replica(g); revision > 0 && replica.Leader == n.host.NodeID() {
			proposals.Go(func() error {
				return n.guard.Attempt(g, autoCompaction, func() error { return n.compact(g, revision) })
			})
		}
	}
	if err := proposals.Wait(); err != nil && n.life.Err() == nil {
		n.log.Warn("an automatic compaction failed and will be repeated", "error", err)
	}
	return after
}

// compact ignores the keyspace's answer, because a client may have compacted further in the meantime.
func (n *Node) compact(g flotilla.GroupID, revision int64) error {
	ctx, cancel := context.WithTimeout(n.life, compactTimeout)
	defer cancel()
	request := mvccwire.AppendInt(nil, etcdfield.CompactionRequestRevision, revision)
	_, err := n.Propose(ctx, n.host.Group(g), mvccwire.Request(mvccwire.OpCompact, request))
	return err
}

// timeline says when a replica was first seen at some of its revisions, oldest first.
type timeline []sighting

type sighting struct {
	at       time.Time
	revision int64
}

// due notes the revision of s, and returns the one to compact at. If a compaction cannot free anything, it returns 0.
func (t *timeline) due(r Retention, s mvccwire.Summary, now time.Time) int64 {
	line := *t
	if len(line) == 0 || line[len(line)-1].revision != s.Revision {
		line = append(line, sighting{now, s.Revision})
	}
	for len(line) > 1 && now.Sub(line[1].at) >= r.Age {
		line = line[1:]
	}
	*t = line
	revision := min(line[0].revision, s.Revision-r.Revisions)
	if now.Sub(line[0].at) < r.Age || revision <= max(s.Compacted, 1) || s.Size == s.SizeInUse {
		return 0
	}
	return revision
}
