package etcd

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strconv"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/inside"
	"flotilla/internal/util/ticks"
	"flotilla/quictransport/pki"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// This file has two kinds of health checks: gRPC's standard health service (checkHealth, listHealth
// and watchHealth), and etcd's HTTP endpoints, such as /health (probe). Both describe the caller's
// keyspace, because to its clients a keyspace is a whole etcd. For a caller without one they
// describe the node.
//
// A call is one client's request, and c.choose finds its keyspace from the client's credentials and
// host name. A "stale" check is a serializable one: the local replica answers it, and it needs no
// leader. Group 0 has a replica on every node.

// healthOf returns the answer to gRPC's health check. It knows only the service "", which stands
// for the whole server.
func (c *call) healthOf(service string) *healthpb.HealthCheckResponse {
	s := c.server
	switch {
	case service != "":
		return &healthpb.HealthCheckResponse{Status: healthpb.HealthCheckResponse_SERVICE_UNKNOWN}
	case s.host.Serving() && s.logWorks() && !c.hasUnwritableKeyspace():
		return &healthpb.HealthCheckResponse{Status: healthpb.HealthCheckResponse_SERVING}
	}
	return &healthpb.HealthCheckResponse{Status: healthpb.HealthCheckResponse_NOT_SERVING}
}

// hasUnwritableKeyspace reports whether the caller of a gRPC health check has a keyspace to which
// this node cannot write. A caller without one must get its answer at once, also without a quorum.
func (c *call) hasUnwritableKeyspace() bool {
	// The health check itself belongs to no keyspace, so the choice is made in another call.
	probe := &call{
		ctx:          c.ctx,
		server:       c.server,
		conn:         c.conn,
		hostHeader:   c.hostHeader,
		pathKeyspace: c.pathKeyspace,
		token:        c.token,
		isDiagnostic: true,
		skipsLookups: true,
	}
	k, err := probe.choose()
	if err != nil || (k.name == DefaultKeyspace && !probe.namesKeyspace()) {
		return false
	}
	probe.keyspace = k
	return errors.Is(probe.checkWritable(), rpctypes.ErrGRPCNoLeader)
}

// namesKeyspace reports whether the caller's host, certificate or login has chosen its keyspace.
// Other callers only fall to the default keyspace. A probe of the node is among them, and must not
// have the node restarted, or taken from all tenants, because that one keyspace has no leader.
func (c *call) namesKeyspace() bool {
	return c.hostKeyspace != "" || c.pathKeyspace != "" || c.token != "" ||
		c.conn.rights.Keyspace != "" || c.conn.credential.kind == foreignCertificate
}

// checkWritable fails if this node does not reach the leader of the call's keyspace. A read does
// not show that: any member answers one for a node without a replica, but a write goes to the
// leader. The check writes nothing.
func (c *call) checkWritable() error {
	err := c.server.checkLeader(c.ctx, c.keyspace)
	if err != nil && c.knownLink().Follows() {
		return nil // The writes of a copy go to its source, or are refused at every node.
	}
	return err
}

func (c *call) checkHealth(message []byte) (encoded, error) {
	var request healthpb.HealthCheckRequest
	if err := decode(message, &request); err != nil {
		return nil, err
	}
	if request.Service != "" {
		return nil, status.Error(codes.NotFound, "unknown service")
	}
	return encode(c.healthOf(""))
}

func (c *call) listHealth([]byte) (encoded, error) {
	return encode(&healthpb.HealthListResponse{
		Statuses: map[string]*healthpb.HealthCheckResponse{"": c.healthOf("")},
	})
}

// watchHealth sends the health status, and then each change of it. It checks for a change once per
// election timeout.
func (c *call) watchHealth() error {
	var request healthpb.HealthCheckRequest
	message, err := c.recvRequest()
	if err == nil {
		err = decode(message, &request)
	}

	lastSent := healthpb.HealthCheckResponse_UNKNOWN
	for err == nil {
		if now := c.healthOf(request.Service).Status; now != lastSent {
			lastSent = now
			response, err := encode(&healthpb.HealthCheckResponse{Status: now})
			if err == nil {
				err = c.send(response)
			}
			if err != nil {
				return err
			}
		}
		err = ticks.Sleep(c.ctx, c.server.cfg.ElectionTimeout)
	}
	return err
}

// raisedAlarms returns the alarms that are raised in the keyspace.
func (c *call) raisedAlarms(stale bool) ([]*pb.AlarmMember, error) {
	answer, err := answerOf(c.read(mvccwire.Request(mvccwire.OpAlarm, nil), stale, noExtraTime))
	var raised pb.AlarmResponse
	if err == nil {
		err = decode(answer.Message, &raised)
	}
	return raised.Alarms, err
}

// alarms returns the names of the alarms that are raised in the keyspace, sorted.
func (c *call) alarms(stale bool) (names []string, _ error) {
	raised, err := c.raisedAlarms(stale)
	for _, a := range raised {
		names = append(names, a.Alarm.String())
	}
	slices.Sort(names)
	return slices.Compact(names), err
}

// probe is the check behind /health and /readyz. It reads and returns the alarms of the client's
// keyspace. Unless it is stale, it also checks that a write would reach the leader. If the client
// can reach no keyspace, probe fails, except for three kinds of callers that are listed at
// probeNode, for which it checks the node instead.
func (s *Server) probe(r *http.Request, stale bool) (alarms []string, err error) {
	c := s.httpCall(r)
	// A diagnostic call is answered even by a replica that is cut off from the cluster, and whose
	// state may be outdated.
	c.needsLeader, c.isDiagnostic = !stale, true
	c.keyspace, err = c.choose()
	if err == nil {
		c.caller = nil // as in etcd, a health check is not subject to the user's rights
		alarms, err = c.alarms(stale)
		if err == nil {
			// A keyspace that follows another cluster as its copy is healthy only if it can serve
			// reads in its present state.
			err = c.linkHealth(stale)
		}
		if err == nil && !stale {
			err = c.checkWritable()
		}
		return alarms, err
	}

	return nil, c.probeNode(r.Context(), stale, err)
}

// probeNode is the health check for a caller that reaches no keyspace, because c.choose has failed
// with chooseErr. It checks the node instead for three kinds of callers:
//   - An anonymous caller, which has no certificate, if c.choose has asked for a login.
//   - A caller with a certificate for metrics.
//   - An operator (ScopeCluster) in a cluster whose default keyspace is missing or suspended.
//
// Any other caller gets chooseErr.
func (c *call) probeNode(ctx context.Context, stale bool, chooseErr error) error {
	scope := c.conn.rights.Scope
	anonymous := c.conn.isAnonymous() && asksForLogin(chooseErr)
	noDefault := errors.Is(chooseErr, noSuchKeyspace(DefaultKeyspace)) ||
		errors.Is(chooseErr, errSuspended(DefaultKeyspace))
	checksNode := anonymous || scope == pki.ScopeMetrics || (scope == pki.ScopeCluster && noDefault)
	if !checksNode {
		return chooseErr
	}

	if !c.server.host.Serving() {
		return rpctypes.ErrGRPCNoLeader
	}
	if !stale && !c.server.reachesMajority(ctx) {
		return rpctypes.ErrGRPCNoLeader
	}
	return nil
}

// reachesMajority reports whether group 0 answers a linearizable read, or else another group has a
// leader in reach. It is meant for a load balancer, which has no login and so must learn nothing
// about a keyspace. But it has to stop using a node that is cut off.
func (s *Server) reachesMajority(ctx context.Context) bool {
	if meta, _ := s.host.Replica(wire.MetadataGroup); meta.Leader != wire.NoNode {
		ctx, cancel := context.WithTimeout(ctx, 3*s.cfg.ElectionTimeout)
		defer cancel()
		if inside.CatchUp(ctx, s.host, catalogsync.AnyReplica) == nil {
			return true
		}
	}
	// Group 0 does not answer. The node is still of use if two things hold. First, its only trouble
	// is that group 0 has no leader, while some other group has one in reach (awaitsGroup0).
	// Second, it still admits clients: s.contact reports an error once the node has been unable for
	// too long to confirm that its catalog is current.
	return s.awaitsGroup0() && s.contact.Err() == nil
}

// logWorks reports whether the node's Raft log works. It judges by the replica of group 0, which
// shares the log with all other groups. After a start without a leader, that replica may stay in
// the state Replaying, because nobody commits the end of its log. That is no fault of the log, as
// long as the disk reports no error.
func (s *Server) logWorks() bool {
	c := s.host.Group(wire.MetadataGroup).Condition()
	return c.Serves() || (c == multiraft.Replaying && s.host.Health().Disk == nil)
}

// health serves /health. As in etcd, the parameter serializable=true makes the check stale, and
// each parameter exclude names an alarm to ignore.
func (s *Server) health(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	code, reason := http.StatusServiceUnavailable, ""
	alarms, err := s.probe(r, query.Get("serializable") == "true")
	alarms = slices.DeleteFunc(alarms, func(name string) bool {
		return slices.Contains(query["exclude"], name)
	})
	switch {
	case errors.Is(err, rpctypes.ErrGRPCNoLeader):
		reason = "RAFT NO LEADER"
	case err != nil:
		reason = "RANGE ERROR:" + status.Convert(err).Message()
	case len(alarms) > 0:
		reason = "ALARM " + alarms[0]
	default:
		code = http.StatusOK
	}
	writeJSON(w, code, map[string]string{"health": strconv.FormatBool(code == http.StatusOK), "reason": reason})
}
