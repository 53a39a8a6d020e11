package etcd

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"flotilla/internal/pause"
	"flotilla/mvcc/mvccwire"
	"flotilla/quictransport/pki"
)

func (s *Server) healthOf(service string) *healthpb.HealthCheckResponse {
	switch {
	case service != "":
		return &healthpb.HealthCheckResponse{Status: healthpb.HealthCheckResponse_SERVICE_UNKNOWN}
	case s.host.Serving():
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
	return encode(&healthpb.HealthListResponse{Statuses: map[string]*healthpb.HealthCheckResponse{"": c.server.healthOf("")}})
}

func (c *call) watchHealth() error {
	var request healthpb.HealthCheckRequest
	message, err := c.recvRequest()
	if err == nil {
		err = decode(message, &request)
	}
	for told := healthpb.HealthCheckResponse_UNKNOWN; err == nil; err = pause.For(c.ctx, c.server.cfg.ElectionTimeout) {
		if now := c.server.healthOf(request.Service).Status; now != told {
			told = now
			if err := c.send(encoded{mvccwire.AppendInt(nil, 1, int64(now))}); err != nil {
				return err
			}
		}
	}
	return err
}

// probe reads the client's keyspace. If the client names none and can reach none, it checks the node instead.
func (s *Server) probe(r *http.Request, stale bool) (_ mvccwire.Summary, err error) {
	c := s.httpCall(r)
	c.needsLeader = !stale
	if c.keyspace, err = c.choose(); err == nil {
		return c.summary(stale)
	}
	scope := c.conn.rights.Scope
	if scope == pki.ScopeMetrics || scope == pki.ScopeCluster && errors.Is(err, noSuchKeyspace(DefaultKeyspace)) {
		if err = nil; !s.host.Serving() {
			err = rpctypes.ErrGRPCNoLeader
		}
	}
	return mvccwire.Summary{}, err
}

// health serves /health, with etcd's parameters serializable and exclude.
func (s *Server) health(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	code, reason := http.StatusServiceUnavailable, ""
	switch summary, err := s.probe(r, query.Get("serializable") == "true"); {
	case errors.Is(err, rpctypes.ErrGRPCNoLeader):
		reason = "RAFT NO LEADER"
	case err != nil:
		reason = "RANGE ERROR:" + status.Convert(err).Message()
	case summary.NoSpace && !slices.Contains(query["exclude"], "NOSPACE"):
		reason = "ALARM NOSPACE"
	default:
		code = http.StatusOK
	}
	writeJSON(w, code, map[string]string{"health": strconv.FormatBool(code == http.StatusOK), "reason": reason})
}

// livez looks at the node alone, because no keyspace's trouble should get it restarted.
func (s *Server) livez(w http.ResponseWriter, r *http.Request) {
	var err error
	if s.host.Health().Alive != nil {
		err = errors.New("see `flotilla status`")
	}
	writeCheck(w, r, "node", err)
}

func (s *Server) readyz(w http.ResponseWriter, r *http.Request) {
	check := "linearizable_read"
	stale := slices.Contains(r.URL.Query()["exclude"], check)
	if stale {
		check = "serializable_read"
	}
	_, err := s.probe(r, stale)
	writeCheck(w, r, check, err)
}

func writeCheck(w http.ResponseWriter, r *http.Request, check string, err error) {
	if err != nil {
		http.Error(w, fmt.Sprintf("[-]%s failed: %s", check, status.Convert(err).Message()), http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	if r.URL.Query().Has("verbose") {
		fmt.Fprintf(w, "[+]%s ok\n", check)
	}
	fmt.Fprintln(w, "ok")
}
