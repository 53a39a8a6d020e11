package server

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/inside"
	"flotilla/raft/wire"
	"flotilla/server/keyspaces"
)

// New returns a Server that serves the clients of host.
func New(host *flotilla.Host, cfg Config) *Server {
	started := newStartCheck(host.Replicas(), host.Replica)
	n := node{
		host:         host,
		version:      cfg.Version.Version,
		kv:           new(kvGroups),
		startCheck:   started,
		newReplicas:  new(newReplicas),
		loss:         new(lossWatch),
		clientSocket: cfg.clientSocket,
	}
	s := newServer(n, cfg, defaultLimits())
	s.node = n
	s.view, s.catchUp = host.View, inside.Host(host).CatchUp
	s.keyspaces, s.guard = keyspaces.Of(host), inside.Host(host).Keyspaces().Guard()
	if s.keyspaces != nil {
		s.cfg.figures = s.allFigures
	}
	s.bundle = s.newBundleSource(host)
	s.watchAccess(host)
	s.publish()

	reportService.Serve(host, s.serveReport)
	s.goroutines.Go(func() { started.run(s.ctx, host.Ready()) })
	s.goroutines.Go(func() { n.newReplicas.run(s.ctx, host) })
	s.goroutines.Go(func() { n.loss.run(s.ctx, host) })
	return s
}

// node adapts a flotilla.Host to the interface frontedHost.
type node struct {
	host    *flotilla.Host
	version string
	// kv checks that a group runs the state machine of package kv. Clients' commands and queries
	// are meant for that machine, and must not reach a group with another one.
	kv *kvGroups
	// startCheck makes the node report itself as not ready if a replica has failed during the
	// node's start. That stops a rolling update to a bad version.
	startCheck *startCheck
	// newReplicas tracks for how long each new replica has been catching up, for the status.
	newReplicas *newReplicas
	// loss tracks which paths to peers keep losing packets, for the status.
	loss *lossWatch
	// clientSocket is Config.clientSocket. If it is set, it makes the sockets with which the node
	// dials others as a client.
	clientSocket func() net.PacketConn
}

// GroupOf implements Groups.
func (n node) GroupOf(shard wire.Shard) wire.GroupID { return n.host.Routing().Shards[shard] }

// Propose implements Groups.
func (n node) Propose(ctx context.Context, g wire.GroupID, command []byte) ([]byte, error) {
	if err := n.kv.check(ctx, n.host.Group(g)); err != nil {
		return nil, err
	}
	r, err := n.host.Group(g).Propose(ctx, command)
	return r.Value, err
}

// Query implements Groups.
func (n node) Query(ctx context.Context, g wire.GroupID, request []byte, c protocol.Consistency) ([]byte, error) {
	if err := n.kv.check(ctx, n.host.Group(g)); err != nil {
		return nil, err
	}
	if c == protocol.Stale {
		// A stale read promises an answer from any replica in service. QuerySerializable refuses
		// while the replica has no leader and is still replaying its log after a start. Fall back
		// on QueryStale then.
		answer, err := n.host.Group(g).QuerySerializable(ctx, request)
		if wire.CodeOf(err) != wire.CodeNoLeader {
			return answer, err
		}
		return n.host.Group(g).QueryStale(ctx, request)
	}
	return n.host.Group(g).Query(ctx, request)
}

// Export implements Exports.
func (n node) Export(ctx context.Context, g wire.GroupID, w io.Writer) error {
	_, err := n.host.Group(g).Export(ctx, w)
	return err
}

// Serving implements Cluster.
func (n node) Serving() error {
	if n.host.Serving() {
		return nil
	}
	return whyNotServing(n.host.Err(), n.host.Reverted(), n.host.Ready())
}

// checkTakesRequests implements frontedHost.
//
// It differs from Serving only for a provisional node, which has started without reaching the other
// nodes. Serving fails for such a node, so that load balancers avoid it. But it may be the last
// survivor of the cluster, so it does take requests, unless it is below level.MinServing.
func (n node) checkTakesRequests() error {
	err := n.Serving()
	if wire.CodeOf(err) != wire.CodeNoLeader {
		return err
	}
	if refusal := inside.Host(n.host).MinLevelErr(); refusal != nil || n.host.Provisional() {
		return refusal
	}
	return err
}

// recoversBelowMinLevel implements frontedHost.
func (n node) recoversBelowMinLevel() bool { return inside.Host(n.host).RecoversBelowMinLevel() }

// whyNotServing returns the error with which a node that does not serve refuses requests. failure
// is the node's fatal error, if any. reverted is ErrReverted if the node's data directory is an
// older copy. ready is closed when the node first becomes ready. If it is closed and the node does
// not serve, the node must be stopping.
func whyNotServing(failure, reverted error, ready <-chan struct{}) error {
	switch {
	case failure != nil:
		return &wire.Error{Code: wire.CodeStorage, Detail: "the node has failed", Cause: failure}
	case errors.Is(reverted, flotilla.ErrReverted):
		return &wire.Error{
			Code:   wire.CodeStorage,
			Detail: "the node's data directory is an older copy or a clone: ask another node",
			Cause:  reverted,
		}
	}
	select {
	case <-ready:
		return &wire.Error{Code: wire.CodeStopped, Detail: "the node is stopping"}
	default:
		return &wire.Error{
			Code:   wire.CodeNoLeader,
			Detail: "the node has not heard from a leader of group 0 since its start",
		}
	}
}

// Epoch implements Cluster.
func (n node) Epoch() uint64 { return uint64(n.host.Epoch()) }

// Status implements Cluster.
func (n node) Status() *protocol.Status { return n.statusOf(n.host.Status()) }

// statusOf converts the host's status to the form that clients see. The groups keep their order.
func (n node) statusOf(from flotilla.Status) *protocol.Status {
	s := &protocol.Status{
		Cluster:   from.Cluster,
		ClusterID: from.ClusterID,
		Epoch:     uint64(from.Epoch),
		Node:      from.Node,
	}
	// Count, for each node, the replicas that it holds and the groups that it leads.
	replicas := map[wire.NodeID]int{}
	leads := map[wire.NodeID]int{}
	for _, g := range from.Groups {
		to := protocol.GroupStatus{
			ID:       g.ID,
			Leader:   g.Leader,
			Term:     g.Term,
			Commit:   g.Commit,
			Applied:  g.Applied,
			Voters:   g.Voters,
			Learners: g.Learners,
		}
		// Add from the catalog where the replicas and the leader should be. The entry's Voters,
		// Learners and Leader are the wanted ones, and Settled says that the group has those
		// members.
		if entry, found := n.host.View().FindGroup(g.ID); found {
			to.Kind = entry.Kind
			to.WantedVoters = entry.Voters
			to.WantedLearners = entry.Learners
			to.Preferred, to.Moving = entry.Leader, !entry.Settled()
		}

		for _, id := range slices.Concat(g.Voters, g.Learners) {
			replicas[id]++
		}
		leads[g.Leader]++
		s.Groups = append(s.Groups, to)
	}

	for _, x := range from.Transfers {
		s.Transfers = append(s.Transfers, transferStatus(&x, time.Now()))
	}
	// A status may list at most MaxNodes nodes. Leave out as many removed nodes as necessary.
	removedToDrop := max(len(from.Nodes)-protocol.MaxNodes, 0)
	for _, m := range from.Nodes {
		if m.State == catalog.NodeRemoved.String() && removedToDrop > 0 {
			removedToDrop--
			continue
		}

		to := protocol.NodeStatus{
			ID:       m.ID,
			Address:  m.Address,
			State:    m.State,
			Version:  m.Version,
			Zone:     m.Zone,
			Replicas: replicas[m.ID],
			Leads:    leads[m.ID],
		}
		if m.ID == from.Node {
			to.Version = n.version
		}
		s.Nodes = append(s.Nodes, to)
	}
	return s
}

// transferStatus converts the snapshot transfer x to the form that clients see.
func transferStatus(x *flotilla.Transfer, now time.Time) protocol.TransferStatus {
	return protocol.TransferStatus{
		Group:       x.Group,
		Peer:        x.Peer,
		Direction:   string(x.Direction),
		Index:       x.Index,
		BytesDone:   x.Done,
		BytesBefore: x.Before,
		BytesTotal:  x.Total,
		ElapsedMS:   uint64(max(now.Sub(x.Since), 0).Milliseconds()),
	}
}

// Routes implements Cluster. It returns the group of each shard of kv, the nodes' addresses, and
// the leaders of group 0 and of the groups that hold shards. A client learns the leader of any
// other group when a node refuses its request and names that leader.
func (n node) Routes() *protocol.Routes {
	view := n.host.View()
	r := &protocol.Routes{Version: routesVersion(view), Shards: view.Routing.Shards}
	routed := append([]wire.GroupID{wire.MetadataGroup}, r.Shards[:]...)
	slices.Sort(routed)
	for _, id := range slices.Compact(routed) {
		if g, _ := n.host.Replica(id); g.Leader != wire.NoNode {
			r.Leaders = append(r.Leaders, protocol.GroupLeader{Group: id, Node: g.Leader})
		}
	}
	for _, m := range view.Topology.Nodes {
		if m.Addr != "" && m.State != catalog.NodeRemoved {
			r.Nodes = append(r.Nodes, protocol.NodeAddress{Node: m.ID, Address: m.Addr})
		}
	}
	return r
}

// routesVersion is the sum of the versions of routing and topology. Both only rise as group 0's log
// is applied, so the sum does too. It lets a client ignore the routes of a lagging node.
func routesVersion(v *catalog.View) uint64 {
	return v.Routing.Version + v.Topology.Version
}

// Health implements Cluster.
func (n node) Health() Health {
	isKeyspace := func(id flotilla.GroupID) bool {
		g, _ := n.host.View().FindGroup(id)
		return g.Name != ""
	}
	health := n.host.Health()
	replicas := n.host.AwakeReplicas()
	h := healthOf(health, replicas, n.host.Totals(), n.host.TLS().Current().Due(time.Now()), isKeyspace)
	for i := range h.Checks {
		c, nameOf := &h.Checks[i], n.host.View().NameOf
		// If the health check of the replicas passes, also check that none of them has failed
		// during this start. Skip that while group 0 has no leader (Frozen), because no replica is
		// repaired then, and the cluster needs every node to be ready.
		if c.Name == replicasCheck && c.Err == nil && !health.Frozen {
			c.Err = cmp.Or(n.startCheck.err(replicas), allGroupsStopped(n.host.View(), replicas))
		}
		// Add the names of keyspaces to the group numbers in the texts.
		c.Note = survey.NameGroups(c.Note, nameOf)
		if c.Err != nil {
			c.Err = rewordedError{cause: c.Err, text: survey.NameGroups(c.Err.Error(), nameOf)}
		}
	}
	return h
}

// rewordedError is an error with another text.
type rewordedError struct {
	cause error
	text  string
}

func (e rewordedError) Error() string { return e.text }
func (e rewordedError) Unwrap() error { return e.cause }
