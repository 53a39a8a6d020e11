package server

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/selection"
	"flotilla/internal/inside"
	"flotilla/raft/wire"
)

// This file answers the requests for status that select some keyspaces. Package selection says
// what such an answer has. In each function here, only is the encoded selection of a request, and
// is empty if the request asks for everything.

// statusFor answers a request of the kind KindStatus, KindReport or KindSurvey. The result may be
// shared.
func (s *Server) statusFor(kind protocol.Kind, only []byte) (*protocol.Status, *wire.Error) {
	if len(only) == 0 {
		return s.wholeStatusFor(kind), nil
	}
	set, refusal := decodeSelection(only)
	if refusal != nil {
		return nil, refusal
	}

	switch kind {
	case protocol.KindReport:
		return s.reportOf(set), nil
	case protocol.KindSurvey:
		return s.surveyOf(set), nil
	}
	set = set.In(s.view())
	local := flotilla.Status(inside.Host(s.node.host).StatusOf(groupsOf(set)))
	return set.Narrow(s.node.statusOf(local)), nil
}

func (s *Server) wholeStatusFor(kind protocol.Kind) *protocol.Status {
	switch kind {
	case protocol.KindReport:
		return s.report()
	case protocol.KindSurvey:
		return s.survey()
	}
	return s.plainStatus()
}

func decodeSelection(only []byte) (selection.Set, *wire.Error) {
	set, err := selection.Decode(only)
	if err != nil {
		return set, badRequest("the selection cannot be read: " + err.Error())
	}
	return set, nil
}

// groupsOf returns the groups that set selects by their ids, which include group 0.
func groupsOf(set selection.Set) []wire.GroupID {
	return set.Union(selection.Groups(wire.MetadataGroup)).Groups
}

// reportOf returns the part of this node's report that set selects. Of the findings it has only
// that the node has failed, on which the state of its replicas depends.
func (s *Server) reportOf(set selection.Set) *protocol.Status {
	n := s.node
	view, reached, health := n.host.View(), n.host.Reached(), n.host.Health()
	set = set.In(view)
	local := flotilla.Status(inside.Host(n.host).StatusOf(groupsOf(set)))
	st := n.statusOf(local)
	st.Verdict = selection.Partial
	// The disk space stays unknown, because measuring it visits the files of all keyspaces.
	addNodeDetails(st, view, reached, &protocol.NodeReport{
		CertificateExpires: n.host.TLS().Current().Expiry().At.UTC(),
		DiskFreeBytes:      -1,
	})
	addGroupDetails(st, view, reached, local.Groups, &health)
	if s.hasKeyspaces() {
		st.Keyspaces = s.figuresOf(view, set)
		st.KeyspaceTotals.Count = int64(max(len(view.Keyspaces()), len(st.Keyspaces)))
	}

	st = set.Narrow(st)
	found := nodeFindings{self: st.Node}
	found.addFailure(&health)
	st.Findings = found.list
	return st
}

// figuresOf returns this node's figures of the groups of set, sorted by name.
func (s *Server) figuresOf(view *catalog.View, set selection.Set) []protocol.KeyspaceStatus {
	var named []catalog.Keyspace
	for _, id := range set.Groups {
		if g, _ := view.FindGroup(id); g.Name != "" && !g.Deleted {
			named = append(named, catalog.Keyspace{Name: g.Name, Group: id})
		}
	}
	slices.SortFunc(named, func(a, b catalog.Keyspace) int { return strings.Compare(a.Name, b.Name) })
	return s.withLinks(s.keyspaces.FiguresOf(named))
}

// partialSurveys lets concurrent requests share one survey of all that they select, so that a node
// dials its peers for one at a time. It shares nothing with the surveys of the whole cluster.
//
// A request is in wanted from before it calls share until after that returns. So every survey whose
// result it can get has covered its selection.
type partialSurveys struct {
	surveys
	mu     sync.Mutex // guards wanted
	wanted []*selection.Set
}

// shareFor returns the result of a call of run that began after shareFor was called, and whose
// argument includes set.
func (p *partialSurveys) shareFor(set selection.Set, run func(selection.Set) *protocol.Status) *protocol.Status {
	p.mu.Lock()
	p.wanted = append(p.wanted, &set)
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.wanted = slices.DeleteFunc(p.wanted, func(other *selection.Set) bool { return other == &set })
	}()
	return p.share(func() *protocol.Status { return run(p.allWanted()) })
}

func (p *partialSurveys) allWanted() selection.Set {
	p.mu.Lock()
	defer p.mu.Unlock()
	var all selection.Set
	for _, set := range p.wanted {
		all.Names = append(all.Names, set.Names...)
		all.Groups = append(all.Groups, set.Groups...)
	}
	return selection.Set{}.Union(all)
}

// surveyOf returns the part of a survey that set selects.
func (s *Server) surveyOf(set selection.Set) *protocol.Status {
	// Nodes may disagree about which group has a name. So they are asked for the groups too.
	set = set.In(s.view())
	return set.Narrow(s.partialSurveys.shareFor(set, func(all selection.Set) *protocol.Status {
		if !all.Fits() {
			return s.survey()
		}
		collect := func(asked selection.Set) *protocol.Status {
			return s.collect(selection.With(s.ctx, asked), s.reportOf(asked))
		}
		round := func() *protocol.Status { return partialRound(all, collect) }
		return s.partialSurveys.settle(s.ctx, round, transientReplicas)
	}))
}

// surveyListed returns those of the keyspaces that only selects, and a survey that covers them. It
// changes all.
func (s *Server) surveyListed(all []catalog.Keyspace, only []byte) ([]catalog.Keyspace, *protocol.Status, *wire.Error) {
	if len(only) == 0 {
		return all, s.survey(), nil
	}
	set, refusal := decodeSelection(only)
	if refusal != nil {
		return nil, nil, refusal
	}
	set = set.In(s.view())
	selected := slices.DeleteFunc(all, func(k catalog.Keyspace) bool { return !set.HasGroup(k.Group) })
	return selected, s.surveyOf(set), nil
}

// partialRound makes one round of a survey of set. collect merges the nodes' reports of its
// argument.
func partialRound(set selection.Set, collect func(selection.Set) *protocol.Status) *protocol.Status {
	merged := collect(set)
	var further []wire.GroupID
	for _, k := range merged.Keyspaces {
		if set.Has(k) && !set.HasGroup(k.Group) {
			further = append(further, k.Group)
		}
	}
	if len(further) == 0 {
		return merged
	}
	// A newer catalog has given a name to another group, as a restore does. The nodes that have yet
	// to learn of that have left the group out, and their replicas would pass for empty.
	return collect(set.Union(selection.Groups(further...)))
}

// transientReplicas is transientFindings for a partial survey, which has no findings. It returns
// those states of voters that may only mean that a node is starting: it is not yet connected to
// this one, or has yet to apply its log.
//
// The first is a state of the node, so that a dead node delays one survey, and not one for each
// keyspace. The second is a state of the group, of which a survey of other groups says nothing.
func transientReplicas(st *protocol.Status) transients {
	states := transients{}
	note := func(state string, isFound bool) { states[state] = states[state] || isFound }
	for _, g := range st.Groups {
		for _, r := range g.Replicas {
			if slices.Contains(g.Voters, r.Node) {
				note(fmt.Sprint("unknown node ", r.Node), r.State == protocol.ReplicaUnknown)
				note(fmt.Sprint("lagging group ", g.ID), r.State == protocol.ReplicaLagging)
			}
		}
	}
	return states
}
