package etcd

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/status"
)

// check is one health check of /livez or /readyz. These endpoints work as in etcd: each runs a list
// of named checks, and answers "ok" or the first failure. A client can run a single check, as
// /livez/NAME or /readyz/NAME, leave one out with ?exclude=NAME, and get a line for each with
// ?verbose.
type check struct {
	name string
	run  func() error
}

// livez serves /livez. A probe that fails gets the node restarted. So livez checks only the node
// itself, and ignores the problems of keyspaces.
func (s *Server) livez(w http.ResponseWriter, r *http.Request) {
	alive := func() error {
		if s.host.Health().Alive != nil {
			return errors.New("see `flotilla status`")
		}
		return nil
	}
	name := "node"
	// etcd's only liveness check is called serializable_read, and a probe may ask for it by name.
	// Answer under that name then.
	if r.PathValue("check") == "serializable_read" {
		name = "serializable_read"
	}
	serveChecks(w, r, check{name, alive})
}

// readyz serves /readyz, with the same checks as etcd. The checks call s.probe, which reads the
// alarms of the client's keyspace. Two of the checks share one stale read, which needs no leader.
func (s *Server) readyz(w http.ResponseWriter, r *http.Request) {
	stale := sync.OnceValues(func() ([]string, error) { return s.probe(r, staleRead) })
	serveChecks(w, r,
		check{"linearizable_read", func() error {
			_, err := s.probe(r, linearizableRead)
			return err
		}},
		check{"serializable_read", func() error {
			_, err := stale()
			return err
		}},
		check{"data_corruption", func() error {
			alarms, err := stale()
			if slices.Contains(alarms, pb.AlarmType_CORRUPT.String()) {
				return errors.New("alarm activated: CORRUPT")
			}
			return err
		}},
		// always passes: any node takes any request
		check{"non_learner", func() error { return nil }},
	)
}

// serveChecks runs the check that the path names, or else all that are not excluded. It stops at
// the first failure, because the later checks might each wait for a timeout with the same cause.
func serveChecks(w http.ResponseWriter, r *http.Request, checks ...check) {
	only, query := r.PathValue("check"), r.URL.Query()
	checks = slices.DeleteFunc(checks, func(c check) bool {
		if only != "" {
			return c.name != only
		}
		return slices.Contains(query["exclude"], c.name)
	})
	if only != "" && len(checks) == 0 {
		http.NotFound(w, r)
		return
	}

	var passed strings.Builder
	for _, c := range checks {
		if err := c.run(); err != nil {
			http.Error(
				w,
				fmt.Sprintf("%s[-]%s failed: %s", &passed, c.name, status.Convert(err).Message()),
				http.StatusServiceUnavailable,
			)
			return
		}
		fmt.Fprintf(&passed, "[+]%s ok\n", c.name)
	}

	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	if query.Has("verbose") {
		fmt.Fprint(w, &passed)
	}
	fmt.Fprintln(w, "ok")
}
