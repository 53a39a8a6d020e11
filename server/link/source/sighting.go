package source

import (
	"context"
	"crypto/tls"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/util/guard"
)

// lookTimeout is how long Look waits for a connection, and then again for the answers on it.
const lookTimeout = time.Second

// Sighting says that a server which may be taking writes has answered at a URL. Without credentials
// one cannot tell which cluster it belongs to.
type Sighting struct {
	// Port is the URL without its path.
	Port string
	// Served says that the server has served a linearizable read, and so has a quorum. Otherwise it
	// has asked for credentials, or was too busy to answer.
	Served bool
}

// Look tries a read at each of cfg.Endpoints, and returns the sightings by URL. It is for a command
// that is about to give a source up, and has no credentials for it. It shows certificate, which may
// be nil, and accepts any server's. It asks in parallel, makes one connection to each port however
// many keyspaces the URLs name, and uses no proxy.
//
// A server does not count if it says that it has no quorum, or that the keyspace is suspended,
// fenced, missing or a follower. Nor does a load balancer that has no server behind it.
func Look(ctx context.Context, cfg Config, certificate *tls.Certificate) map[string]Sighting {
	paths := map[string][]string{}
	for _, u := range slices.Compact(slices.Sorted(slices.Values(cfg.Endpoints))) {
		port, _, _ := strings.Cut(u, KeyspacePath)
		paths[port] = append(paths[port], strings.TrimPrefix(u, port))
	}

	var (
		asking sync.WaitGroup
		mu     sync.Mutex
	)
	all := map[string]Sighting{}
	for port := range paths {
		asking.Go(func() {
			seen := lookAt(ctx, Config{Endpoints: []string{port}, Dial: cfg.Dial}, certificate, paths[port])
			guard.Locked(&mu, func() { maps.Copy(all, seen) })
		})
	}
	asking.Wait()
	return all
}

// lookAt is Look for the only endpoint of cfg, and the given paths at it.
func lookAt(ctx context.Context, cfg Config, certificate *tls.Certificate, paths []string) map[string]Sighting {
	c, err := New(cfg)
	if err != nil {
		return nil // no link has such a URL
	}
	defer c.Close()

	m, sighting := c.members[0], Sighting{Port: cfg.Endpoints[0]}
	certified := false
	dialing, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	conn, err := m.dial(dialing, &secrets{certificate: certificate, acceptAnyServer: func() { certified = true }})

	// A server that demands a client's certificate ends the handshake, which then stands for the
	// outcome of every read.
	outcomes := slices.Repeat([]error{err}, len(paths))
	if err == nil {
		defer conn.close()
		outcomes = (&session{member: m, conn: conn}).tryReads(ctx, paths)
	} else if !certified {
		return nil
	}

	// Silence counts only at a server that has shown life in another way.
	showsLife := certified || slices.Contains(outcomes, nil)
	seen := map[string]Sighting{}
	for i, err := range outcomes {
		kind := KindOf(err)
		busy := showsLife && errors.Is(err, context.DeadlineExceeded)
		// If the URL names no keyspace, the link's credentials may choose it. What the server has
		// said may then be about another one.
		aboutAnother := certified && paths[i] == "" && (kind == Replaced || kind == Suspended)
		if err == nil || kind == Credentials || busy || aboutAnother {
			sighting.Served = err == nil
			seen[sighting.Port+paths[i]] = sighting
		}
	}
	return seen
}

// tryReads calls tryRead for all paths in parallel, and returns their outcomes.
func (s *session) tryReads(ctx context.Context, paths []string) []error {
	ctx, cancel := context.WithTimeout(s.outgoing(ctx), lookTimeout)
	defer cancel()
	outcomes := make([]error, len(paths))
	var reading sync.WaitGroup
	for i, path := range paths {
		reading.Go(func() { outcomes[i] = s.tryRead(ctx, path) })
	}
	reading.Wait()
	return outcomes
}

// tryRead returns nil if the keyspace at path serves a linearizable read, and is not known to be
// fenced. It does not use call, because each keyspace has a cluster id of its own.
func (s *session) tryRead(ctx context.Context, path string) error {
	read := &pb.RangeRequest{Key: []byte(firstKey), CountOnly: true}
	if err := s.conn.grpc.Invoke(ctx, path+pb.KV_Range_FullMethodName, read, new(pb.RangeResponse)); err != nil {
		return s.wrapError(ctx, err)
	}

	var status pb.StatusResponse
	err := s.conn.grpc.Invoke(ctx, path+pb.Maintenance_Status_FullMethodName, &pb.StatusRequest{}, &status)
	if err == nil && len(fencesIn(&status)) > 0 {
		return s.member.errorf(Corrupt, "it serves only reads")
	}
	return nil
}
