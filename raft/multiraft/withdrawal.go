package multiraft

import (
	"slices"

	"flotilla/raft/wire"
)

// This file has the leader's rules for tagged commands (claim.go). An origin that has lost the
// answer to such a command may propose it again under a new id. The first request may still be on
// its way, and must not be appended then:
//
//   - If the leader has changed, the tag's term keeps it out.
//   - If the leader has stayed, the origin first withdraws the command (opWithdraw). The leader
//     notes the id, and commits an empty entry. The command is before that entry, or nowhere.

// withdrawals holds the ids that were withdrawn from the leader of one group. It needs no disk: a
// leader that restarts never leads in the same term again.
//
// The ids of one origin's process are consecutive. So only the highest withdrawn id of each process
// is kept, and the ids below it count as withdrawn too. A command that is refused for that reason
// alone is simply proposed again by its origin.
type withdrawals []uint64

// idsPerOrigin is how far below a withdrawn id the ids count as those of the same process. No
// request is on its way while its origin issues that many ids.
const idsPerOrigin = 1 << 32

func (list withdrawals) contains(id uint64) bool {
	return slices.ContainsFunc(list, func(highest uint64) bool { return highest-id < idsPerOrigin })
}

// with returns the list in which id is withdrawn too.
func (list withdrawals) with(id uint64) withdrawals {
	if list.contains(id) {
		return list
	}
	others := slices.DeleteFunc(list, func(highest uint64) bool { return id-highest < idsPerOrigin })
	return append(others, id)
}

// refuseOutdatedTags fails the tagged proposals in g.incoming that must not enter the log, and
// notes the withdrawals among the others. It goes through them in the order in which they are
// appended.
func (w *worker) refuseOutdatedTags(g *group) {
	if !slices.ContainsFunc(g.incoming, (*proposal).isTagged) {
		return
	}
	status := g.core.Status()
	if status.Leader != w.e.cfg.Self {
		return // the core refuses all of them, and names the leader
	}
	g.incoming = slices.DeleteFunc(g.incoming, func(p *proposal) bool {
		refusal := w.admitTag(p, status.Term)
		if refusal != nil {
			p.finish(Result{}, refusal)
		}
		return refusal != nil
	})
}

// admitTag returns why the leader of term must refuse p, or nil if it may append p.
func (w *worker) admitTag(p *proposal, term wire.Term) *wire.Error {
	g := p.g
	withdrawn := w.withdrawn[g.id]
	switch {
	case !p.isTagged():
		return nil
	case p.tag.term != term:
		return g.refuseTag("it was sent to the leader of another term")
	case !p.empty && withdrawn.contains(p.tag.id):
		return g.refuseTag("its node has withdrawn it")
	case !p.empty:
		return nil
	case len(withdrawn) >= maxWithdrawals:
		return g.errorf(wire.CodeOverloaded, "too many processes have withdrawn commands in this term")
	}

	if w.withdrawn == nil {
		w.withdrawn = map[wire.GroupID]withdrawals{}
	}
	w.withdrawn[g.id] = withdrawn.with(p.tag.id)
	return nil
}

// refuseTag returns a refusal after which an origin that still waits sends the command to this node
// again, with a new tag.
func (g *group) refuseTag(why string) *wire.Error {
	return &wire.Error{Code: wire.CodeNotLeader, Group: g.id, Leader: g.e.cfg.Self, Detail: why}
}

// forgetOrigins drops what this node has kept about the nodes that forward commands of g to it. It
// is called when the node no longer leads g.
func (w *worker) forgetOrigins(g *group) {
	delete(w.withdrawn, g.id)
	w.e.sequencer.Forget(uint64(g.id))
}
