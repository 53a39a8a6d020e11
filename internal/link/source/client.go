package source

import (
	"context"
	"errors"
	"math"
	"net"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla/internal/replica/guard"
	"flotilla/internal/util/budget"
)

// Config describes a source.
type Config struct {
	// Endpoints are the client URLs of its members, as ParseEndpoints returns them.
	Endpoints []string
	// Credentials is the absolute path of a directory, or empty.
	Credentials string
	// ClusterID is the id that every answer must have. If it is 0, the first answer sets it.
	ClusterID uint64
	// Tenant is the tenant id that the source must have, if it is a keyspace of flotilla that
	// reports one. With 0 any will do.
	Tenant uint64
	// Account is the memory account from which the events of watches are reserved. It also bounds
	// the size of all answers. If it is nil, nothing is counted.
	Account *budget.Account
	// Dial opens a connection to HOST:PORT. The default is TCP.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
}

// Client calls a source, and fails over between its members. A view is a Client that has only one
// of those members; see Members and Pin. A Client is safe for concurrent use.
type Client struct {
	cluster *cluster
	members []*member // all of the cluster's, or one
}

// cluster is what a Client shares with its views of single members.
type cluster struct {
	cfg         Config
	credentials credentialDir
	// id and tenant are the ids that the source must have, as in Config. Accept replaces them.
	id, tenant atomic.Uint64
	members    []*member
	preferred  atomic.Int32 // the index of the member that is tried first
}

// New returns a client, which connects when it is first used.
func New(cfg Config) (*Client, error) {
	endpoints, err := ParseEndpoints(cfg.Endpoints, false)
	if err != nil {
		return nil, err
	}
	if cfg.Dial == nil {
		cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", addr)
		}
	}
	if cfg.Account == nil {
		// A budget of 1 TiB stands for no limit.
		cfg.Account = budget.New(1 << 40).Account()
	}

	c := &cluster{cfg: cfg, credentials: credentialDir{path: cfg.Credentials}}
	c.id.Store(cfg.ClusterID)
	c.tenant.Store(cfg.Tenant)
	for i, endpoint := range endpoints {
		u, err := url.Parse(endpoint)
		if err != nil {
			return nil, err
		}
		c.members = append(c.members, &member{
			cluster: c,
			index:   int32(i),
			url:     u,
			dialing: newCtxMutex(),
			users:   map[*connection]int{},
		})
	}
	return &Client{cluster: c, members: c.members}, nil
}

// Close ends the connections to c's members, with their calls and streams.
func (c *Client) Close() {
	for _, m := range c.members {
		m.close()
	}
}

// Members returns a view of each member, in the order of the endpoints. A view never fails over. It
// shares c's connection, so it must not be closed.
func (c *Client) Members() []*Client {
	views := make([]*Client, len(c.members))
	for i, m := range c.members {
		views[i] = m.view()
	}
	return views
}

// Pin returns the view of a member that has just answered a linearizable read, and the revision of
// that read.
func (c *Client) Pin(ctx context.Context) (view *Client, revision int64, err error) {
	err = c.do(ctx, func(s *session) (err error) {
		revision, err = s.revision(ctx)
		if err == nil {
			view = s.member.view()
		}
		return err
	})
	return view, revision, err
}

// String returns the URLs of c's members.
func (c *Client) String() string {
	urls := make([]string, len(c.members))
	for i, m := range c.members {
		urls[i] = m.url.String()
	}
	return strings.Join(urls, ",")
}

// do runs work at one member after the other, beginning with the preferred one. Each attempt is a
// session. do stops when work succeeds, fails for a reason that is not the member's fault, or has
// sent a request that may have had an effect (session.sent). If all members fail, it returns the
// most severe error.
func (c *Client) do(ctx context.Context, work func(*session) error) error {
	var worst error
	first := int(c.cluster.preferred.Load())
	for i := range c.members {
		s := &session{member: c.members[(first+i)%len(c.members)], timeout: failoverTimeout}
		if i == len(c.members)-1 {
			s.timeout = lastTimeout
		}

		began := time.Now()
		err := s.run(ctx, work)
		// markSuspect lets later calls begin at the next member. Do not blame this member if the
		// caller's context has ended before the member has had suspectAfter to answer.
		if isMemberFault(err) && (!ended(ctx) || time.Since(began) >= suspectAfter) {
			s.markSuspect()
		}

		switch {
		case err != nil && errors.Is(ctx.Err(), context.Canceled):
			return ctx.Err()
		case !isMemberFault(err), s.sent:
			return err
		case severity(err) > severity(worst):
			worst = err
		}
		if ended(ctx) {
			break
		}
	}
	return worst
}

// doValue is Client.do for work with a result.
func doValue[T any](
	ctx context.Context,
	c *Client,
	work func(*session, context.Context) (T, error),
) (result T, err error) {
	err = c.do(ctx, func(s *session) (err error) {
		result, err = work(s, ctx)
		return err
	})
	return result, err
}

// ended reports whether ctx has ended. gRPC can see a deadline pass before the context's timer
// has fired.
func ended(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ctx.Err() != nil || ok && time.Until(deadline) <= 0
}

// maxMessage is the size of the largest answer that the account can hold. An answer is in memory
// twice (messageCopies), encoded and decoded.
func (c *cluster) maxMessage() int {
	return int(min(c.cfg.Account.MaxReservation()/messageCopies, math.MaxInt32))
}

// inParallel calls work for each number below n, and stops at the first error.
func inParallel(ctx context.Context, n int, work func(ctx context.Context, i int) error) error {
	if n == 1 {
		return work(ctx, 0)
	}
	group, ctx := errgroup.WithContext(ctx)
	var next atomic.Int64
	// Each worker takes the next number until none is left. next counts from 1, and work from 0.
	worker := func() (err error) {
		for i := int(next.Add(1)); i <= n && err == nil; i = int(next.Add(1)) {
			err = work(ctx, i-1)
		}
		return err
	}
	for range min(n, parallelCalls) {
		group.Go(func() error { return guard.Catch(worker) })
	}
	return group.Wait()
}
