package server

import (
	"context"
	"net/http"
	"slices"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

// howToConnect returns the commands and code that a user can paste to reach the keyspace
// q.Keyspace. httpConnect serves the same over HTTP.
func howToConnect(ctx context.Context, t *task, q ops.ConnectRequest) (ops.Instructions, error) {
	if _, _, err := t.findKeyspace(ctx, q.Keyspace); err != nil {
		return ops.Instructions{}, err
	}
	s := t.conn.server
	lines, err := s.instructions(ctx, q)
	lines.EtcdURLs = etcdURLs(s.node.host)
	return lines, err
}

// etcdURLs returns ops.Instructions.EtcdURLs.
func etcdURLs(host *flotilla.Host) (urls []string) {
	var members []wire.NodeID
	for _, n := range host.View().Topology.Nodes {
		if n.State != catalog.NodeRemoved {
			members = append(members, n.ID)
		}
	}
	for _, id := range slices.Concat([]wire.NodeID{host.NodeID()}, host.Reached(), members) {
		url := host.EtcdAddr(id)
		if url != "" && slices.Contains(members, id) && !slices.Contains(urls, url) {
			urls = append(urls, url)
		}
	}
	return urls[:min(len(urls), ops.MaxEtcdURLs)]
}

// httpConnect serves the lines to paste on a keyspace's page. They hold no secret.
func (s *Server) httpConnect(w http.ResponseWriter, r *http.Request) {
	name := r.PathValue("keyspace")
	if _, found := s.view().Keyspace(name); !found {
		writeProblem(w, http.StatusNotFound, noSuchKeyspace)
	} else if lines, err := s.instructions(r.Context(), ops.ConnectRequest{Keyspace: name}); err != nil {
		s.writeError(w, queryError(wire.MetadataGroup, err))
	} else {
		writeJSON(w, http.StatusOK, lines)
	}
}

var noSuchKeyspace = protocol.Problem{
	Code:    "no_such_keyspace",
	Class:   protocol.ClassUsage,
	Message: "there is no keyspace of this name",
	Hint:    "/v1/status lists them",
}

// instructions returns the commands and code with which a client reaches a keyspace. They depend on
// a node's etcd port, so the server of that port provides them, as ops.ConnectService. This node
// asks itself first. If it has no etcd port, it asks the nodes that have one, and returns the first
// answer that is no error.
func (s *Server) instructions(ctx context.Context, q ops.ConnectRequest) (ops.Instructions, error) {
	host := s.node.host
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	lines, err := ops.ConnectService.Call(ctx, host, host.NodeID(), q)
	// If this node has an etcd port, its answer stands, even if that is an error.
	if err == nil || host.EtcdAddr(host.NodeID()) != "" {
		return lines, err
	}

	var others []wire.NodeID
	for _, n := range host.View().Topology.Nodes {
		if host.EtcdAddr(n.ID) != "" {
			others = append(others, n.ID)
		}
	}
	if len(others) == 0 {
		return ops.Instructions{Snippets: []ops.Snippet{{
			Title: "No etcd port",
			Note:  "No reachable node serves etcd's API. Start the nodes with --etcd-listen HOST:2379.",
		}}}, nil
	}

	for answer := range ops.ConnectService.Each(ctx, host, others, q) {
		lines, err = answer.Reply, answer.Err
		if err == nil {
			break
		}
	}
	return lines, err
}
