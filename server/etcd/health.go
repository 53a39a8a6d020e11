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

	"flotilla/internal/util/ticks"
	"flotilla/mvcc/mvccwire"
	"flotilla/quictransport/pki"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// healthOf answers gRPC's health check, which is about the node. It knows only the service "",
// which stands for the whole server.
func (s *Server) healthOf(service string) *healthpb.HealthCheckResponse {
	switch {
	case service != "":
		return &healthpb.HealthCheckResponse{Status: healthpb.HealthCheckResponse_SERVICE_UNKNOWN}
	case s.host.Serving() && s.logWorks():
		return &healthpb.HealthCheckResponse{Status: healthpb.HealthCheckResponse_SERVING}
	}
	return &healthpb.HealthCheckResponse{Status: healthpb.HealthCheckResponse_NOT_SERVING}
}

func (c *call) checkHealth(message []byte) (encoded, error) {
	var request healthpb.HealthCheckRequest
	if err := decode(message, &request); err != nil {
		return nil, err
	}
	if request.Service != "" {
		return nil, status.Error(codes.NotFound, "unknown service")
	}
	return encode(c.server.healthOf(""))
}

func (c *call) listHealth([]byte) (encoded, error) {
	return encode(&healthpb.HealthListResponse{
		Statuses: map[string]*healthpb.HealthCheckResponse{"": c.server.healthOf("")},
	})
}

func (c *call) watchHealth() error {
	var request healthpb.HealthCheckRequest
	message, err := c.recvRequest()
	if err == nil {
		err = decode(message, &request)
	}

	lastSent := healthpb.HealthCheckResponse_UNKNOWN
	for err == nil {
		if now := c.server.healthOf(request.Service).Status; now != lastSent {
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

// raisedAlarms returns the alarms of the keyspace.
func (c *call) raisedAlarms(stale bool) ([]*pb.AlarmMember, error) {
	answer, err := answerOf(c.read(mvccwire.Request(mvccwire.OpAlarm, nil), stale, 0))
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

// probe is the check behind /health and /readyz. It reads the alarms of the client's keyspace,
// without a leader if stale is set. If the client names no keyspace and can reach none, it checks
// the node instead.
func (s *Server) probe(r *http.Request, stale bool) (alarms []string, err error) {
	c := s.httpCall(r)
	// A diagnostic call accepts even the stale state of a replica that is cut off.
	c.needsLeader, c.isDiagnostic = !stale, true
	c.keyspace, err = c.choose()
	if err == nil {
		c.caller = nil // as in etcd, a check of health needs no login
		alarms, err = c.alarms(stale)
		if err == nil {
			// A keyspace that follows a source is healthy only if that link lets it serve reads.
			err = c.linkHealth(stale)
		}
		return alarms, err
	}

	// The caller reaches no keyspace. Check the node instead for three kinds of callers: one
	// without a certificate or login, one with a certificate for metrics, and an operator in a
	// cluster whose default keyspace is missing or suspended. The node must be serving. For the
	// first kind it must also reach a majority, unless the check is stale.
	scope := c.conn.rights.Scope
	anonymous := c.conn.isAnonymous() && asksForLogin(err)
	noDefault := errors.Is(err, noSuchKeyspace(DefaultKeyspace)) || errors.Is(err, errSuspended(DefaultKeyspace))
	if anonymous || scope == pki.ScopeMetrics || scope == pki.ScopeCluster && noDefault {
		err = nil
		if !s.host.Serving() || anonymous && !stale && !s.reachesMajority(r.Context()) {
			err = rpctypes.ErrGRPCNoLeader
		}
	}
	return nil, err
}

// reachesMajority reports whether group 0 answers a linearizable read, or else another group has a
// leader in reach. It serves a load balancer in front of clients with passwords. That has no login,
// and so must learn nothing of a keyspace, but it has to stop using a node that is cut off.
func (s *Server) reachesMajority(ctx context.Context) bool {
	if meta, _ := s.host.Replica(wire.MetadataGroup); meta.Leader != wire.NoNode {
		ctx, cancel := context.WithTimeout(ctx, 3*s.cfg.ElectionTimeout)
		defer cancel()
		if _, err := s.host.Group(wire.MetadataGroup).Query(ctx, nil); err == nil {
			return true
		}
	}
	// Group 0 does not answer. The node is still of use if that is its only trouble, so that
	// another group has a leader in reach (awaitsGroup0), and if it has not been out of contact
	// with the cluster for too long.
	return s.awaitsGroup0() && s.contact.Err() == nil
}

// logWorks reports whether the node's Raft log works. It judges by group 0, which has a replica on
// every node and shares the log with all other groups. After a start without a leader, that replica
// may stay in the state Replaying, because nobody commits the end of its log. That is no fault of
// the log, as long as the disk reports none.
func (s *Server) logWorks() bool {
	c := s.host.Group(wire.MetadataGroup).Condition()
	return c.Serves() || c == multiraft.Replaying && s.host.Health().Disk == nil
}

// health serves /health, with etcd's parameters serializable and exclude.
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
