package multiraft

import (
	"slices"

	"flotilla/internal/util/byteio"
	"flotilla/raft/wire"
)

// keptResults has the latest results of the commands whose origins have no replica (remote.go).
// Such an origin asks for a result if the leader's answer is lost. The lock of claims guards it.
//
// Invariant: the list of a replica g has every such command that g has applied behind the index
// g.resultsFrom. A start, a snapshot and the dropping of a result raise that index. So the absence
// of a command proves something only if the command cannot lie at or before it.
type keptResults struct {
	byGroup map[*group]*resultList
	bytes   int
}

type resultList struct {
	results []keptResult // in the order of the log
	bytes   int
}

type keptResult struct {
	id   uint64
	tick int64 // when it was applied
	Result
	// tooLarge says that the value was not kept. It would have displaced too many others.
	tooLarge bool
}

func (r *keptResult) size() int { return keptResultOverhead + len(r.Value) }

// add keeps the result of a command that g has just applied. It copies the value.
func (k *keptResults) add(g *group, id uint64, result Result) {
	kept := keptResult{id: id, tick: g.e.ticks.Load(), Result: result}
	if len(result.Value) > maxKeptValueBytes {
		kept.Value, kept.tooLarge = nil, true
	} else {
		kept.Value = byteio.CloneLarge(result.Value)
	}

	l := k.byGroup[g]
	if l == nil {
		l = &resultList{}
		k.byGroup[g] = l
	}
	l.results = append(l.results, kept)
	l.bytes += kept.size()
	k.bytes += kept.size()
	for k.bytes > maxKeptResultBytes {
		k.shortenLongest()
	}
}

// shortenLongest drops the oldest eighth of the list with the most bytes. So a busy group takes
// nothing from a quiet one.
func (k *keptResults) shortenLongest() {
	var longest *group
	for g, l := range k.byGroup {
		if longest == nil {
			longest = g
		} else if other := k.byGroup[longest]; l.bytes > other.bytes || (l.bytes == other.bytes && g.id < longest.id) {
			longest = g
		}
	}
	l := k.byGroup[longest]
	keep := l.bytes - l.bytes/8
	k.dropWhile(longest, func(*keptResult) bool { return l.bytes >= keep })
}

// expire drops the results that were applied before the given tick.
func (k *keptResults) expire(before int64) {
	for g := range k.byGroup {
		k.dropWhile(g, func(r *keptResult) bool { return r.tick < before })
	}
}

// dropWhile drops the oldest results of g for as long as drop says so.
func (k *keptResults) dropWhile(g *group, drop func(*keptResult) bool) {
	l := k.byGroup[g]
	for len(l.results) > 0 && drop(&l.results[0]) {
		oldest := &l.results[0]
		g.resultsFrom = max(g.resultsFrom, oldest.Index)
		l.bytes -= oldest.size()
		k.bytes -= oldest.size()
		*oldest = keptResult{}
		l.results = l.results[1:]
	}
	if len(l.results) == 0 {
		delete(k.byGroup, g)
	}
}

// find looks for the command of an adopted claim. It returns wasApplied, or undecided if the
// replica has certainly not applied it, or the reason why it cannot tell.
func (k *keptResults) find(c *claim) (verdict, Result) {
	if l := k.byGroup[c.g]; l != nil {
		for _, r := range slices.Backward(l.results) {
			switch {
			case r.Index <= c.minIndex:
				return c.verdictIfAbsent(), Result{}
			case r.id != c.id || r.Term != c.term:
			case r.tooLarge:
				return forgotten, Result{}
			default:
				return wasApplied, r.Result
			}
		}
	}
	return c.verdictIfAbsent(), Result{}
}

func (c *claim) verdictIfAbsent() verdict {
	if c.g.resultsFrom > c.minIndex {
		return forgotten
	}
	return undecided
}

// remoteBit marks the id of a command whose origin has no replica. No other id has it.
const remoteBit = 1 << 63

func isRemoteID(id uint64) bool { return id&remoteBit != 0 }

// beginOutcome serves an origin that asks what has become of its command. This replica adopts the
// claim, and goes through the stages that it would for a command of its own. It only never
// proposes the command again, but tells the origin that it may.
func (r replicaRequest) beginOutcome() {
	r.claim = &claim{tag: r.tag, g: r.g, minIndex: r.index}
	r.setback = r.errorf(wire.CodeUnknownOutcome, "node %d has not learned the outcome", r.e.cfg.Self)
	if verdict, _ := r.e.claims.judge(r.claim); verdict == wasApplied || verdict == forgotten {
		r.giveUp(nil)
		return
	}
	if fault := r.g.quarantineFault(); fault != nil {
		r.fail(r.errorf(wire.CodeQuarantined, "%s", r.g.faultDetail(fault)))
		return
	}
	r.catchUp()
}
