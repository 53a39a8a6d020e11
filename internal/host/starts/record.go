// Package starts finds out that a data directory went back in time: a restored disk image, a
// reverted virtual machine, a clone.
//
// Such a directory has forgotten votes and entries that other nodes count on, and nothing inside it
// looks wrong. Only its peers can expose it, by remembering how far it had come.
//
// A point in a directory's history is a wire.Start. Its Generation identifies the directory, its
// Incarnation counts the process starts from there, and its Boot is a random number that the
// process has drawn. Its Commits counts the writes that the node's log has made durable, which has
// nothing to do with Raft's commit index.
//
// Every node keeps its own starts, and the latest point at which it has seen each peer. When two
// nodes connect, each sends the other that point. A directory whose own history lacks the point is
// reverted, and takes no further part. For example, a peer has seen start 5 at 900 commits, but the
// directory's start 5 ends at 700.
//
// Record holds the rules and does no I/O. File keeps a Record in a data directory.
// internal/host/DESIGN.md#reverted-directories has the reasons and the limits.
package starts

import (
	"errors"
	"fmt"
	"slices"

	"flotilla/raft/wire"
)

// maxOwn bounds how many of its own starts a directory keeps. That many take about 6 KiB. If a peer
// has seen an even earlier start, only its count of commits can be checked.
const maxOwn = 256

// ErrReverted says that a data directory is an older copy of itself, or a clone.
var ErrReverted = errors.New("the data directory is an older copy or a clone")

// Record is one data directory's history of process starts. The zero value remembers none. It is
// not safe for concurrent use.
type Record struct {
	// own are this directory's starts, oldest first. Each has the commits that the log had reached
	// when that process ended; the last one is the running process.
	own []wire.Start
	// peers are the latest points at which other nodes were seen.
	peers map[wire.NodeID]wire.Start
	// reverted describes the evidence that the directory went back in time, or is empty if there is
	// none. It is stored with the record, because the next process may meet only peers that have no
	// evidence.
	reverted string
}

// Begin adds the start of a new process. now.Incarnation is read from the node's catalog file, and
// now.Commits from its log. If either is behind the last recorded start, that file alone was
// replaced by an older copy, and Begin marks the directory as reverted.
func (r *Record) Begin(now wire.Start) {
	switch last := r.Own(); {
	case last.Generation != now.Generation:
		*r = Record{} // the directory was emptied and has rejoined
	case now.Incarnation <= last.Incarnation:
		r.Revert(fmt.Sprintf("its catalog records %d starts of the node, "+
			"but there were %d", now.Incarnation-1, last.Incarnation))
	case now.Commits < last.Commits:
		r.Revert(fmt.Sprintf("its log ends at commit %d, but had reached commit %d", now.Commits, last.Commits))
	default:
		r.Reached(now.Commits)
	}
	// Append the start, and drop the oldest ones beyond maxOwn.
	r.own = append(r.own[max(0, len(r.own)+1-maxOwn):], now)
}

// Own returns the latest start of this directory, zero before the first.
func (r *Record) Own() wire.Start {
	if len(r.own) == 0 {
		return wire.Start{}
	}
	return r.own[len(r.own)-1]
}

// Reached records that the log has made that many commits durable. Begin must have been called.
func (r *Record) Reached(commits uint64) {
	own := &r.own[len(r.own)-1]
	own.Commits = max(own.Commits, commits)
}

// Check compares this directory's history with seen, the point at which peer has last seen it. It
// marks the directory as reverted if the history lacks that point, and returns r.Err(). The caller
// must call Reached first, because the peer may have heard of the very last commit, and would
// otherwise seem to be ahead.
func (r *Record) Check(peer wire.NodeID, seen wire.Start) error {
	if seen.Generation != r.Own().Generation || seen.Incarnation == 0 {
		return r.Err() // the peer knows no start of this directory
	}
	// Find the start that the peer has seen. Boot is a random number, which tells apart two copies
	// of the directory that have made equally many starts.
	i := slices.IndexFunc(r.own, func(s wire.Start) bool {
		return s.Incarnation == seen.Incarnation && s.Boot == seen.Boot
	})
	if len(r.own) == maxOwn && seen.Incarnation < r.own[0].Incarnation {
		// That start has been dropped from r.own. Compare with the oldest one that is kept, which
		// cannot have fewer commits.
		i = 0
	}

	switch {
	case i < 0:
		r.Revert(fmt.Sprintf("node %d has seen this node's start number %d, "+
			"which did not use this directory", peer, seen.Incarnation))
	case seen.Commits > r.own[i].Commits:
		r.Revert(
			fmt.Sprintf("node %d has seen this node's log at commit %d during start number %d, "+
				"but in this directory that run ends at commit %d",
				peer, seen.Commits, seen.Incarnation, r.own[i].Commits),
		)
	}
	return r.Err()
}

// Revert marks the directory as reverted. If it is marked already, the earlier evidence is kept.
func (r *Record) Revert(evidence string) {
	if r.reverted == "" {
		r.reverted = evidence
	}
}

// Err returns nil, or ErrReverted with the evidence.
func (r *Record) Err() error {
	if r.reverted == "" {
		return nil
	}
	return fmt.Errorf("%w: %s", ErrReverted, r.reverted)
}

// Seen returns the latest point at which peer was seen, zero if there is none.
func (r *Record) Seen(peer wire.NodeID) wire.Start { return r.peers[peer] }

// Note records that peer was seen at s, unless a later point of the same directory is known. It
// reports whether s is a new process of the peer: one from another directory, or a later start from
// the same one.
func (r *Record) Note(peer wire.NodeID, s wire.Start) (isNewProcess bool) {
	was := r.peers[peer]
	isNewProcess = s.Generation != was.Generation || s.Incarnation > was.Incarnation
	sameProcess := s.Incarnation == was.Incarnation && s.Boot == was.Boot
	if isNewProcess || (sameProcess && s.Commits > was.Commits) {
		if r.peers == nil {
			r.peers = map[wire.NodeID]wire.Start{}
		}
		r.peers[peer] = s
	}
	return isNewProcess
}
