package source

import (
	"cmp"
	"context"
	"errors"
	"math"
	"net"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla/internal/util/budget"
	"flotilla/internal/util/guard"
)

// Config describes a source.
type Config struct {
	// Endpoints are the client URLs of its members, as ParseEndpoints returns them.
	Endpoints []string
	// Credentials is the absolute path of a directory with the certificates or the password for the
	// source. It is empty if none are needed.
	Credentials string
	// ClusterID is the cluster id that every answer of the source must have. If it is 0, the id of
	// the first answer is adopted.
	ClusterID uint64
	// Tenant is the tenant id that the source must have. That id identifies a keyspace of flotilla
	// even across restores, and is checked only if the source reports one. 0 accepts any.
	Tenant uint64
	// Account is the memory budget against which the events of watches count. It also limits the
	// size of any answer. If it is nil, there is no limit.
	Account *budget.Account
	// Follower is the catalog.View.HistoryHash of the cluster that copies the source, or 0.
	Follower uint64
	// Dial opens a connection to HOST:PORT. The default is TCP.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
}

// Client calls a source. If one member fails, it tries the next. A Client is safe for
// concurrent use.
//
// A view is a Client that is restricted to one member, and so never fails over. Members and Pin
// return views.
type Client struct {
	cluster *cluster
	members []*member // all members of the source, or one in a view
	// timeout, if set, takes the place of lastTimeout.
	timeout time.Duration
	// forClients says that the requests have the mark ForClients.
	forClients bool
}

// cluster is the state that a Client shares with its views.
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
	const httpsByDefault = false // the scheme is http if no URL has one
	endpoints, err := ParseEndpoints(cfg.Endpoints, httpsByDefault)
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
			cluster:   c,
			index:     int32(i),
			url:       u,
			dialMu:    newCtxMutex(),
			refCounts: map[*connection]int{},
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

// Members returns a view of each member, in the order of the endpoints. A view shares c's
// connection, so it must not be closed.
func (c *Client) Members() []*Client {
	views := make([]*Client, len(c.members))
	for i, m := range c.members {
		views[i] = m.view()
	}
	return views
}

// WithTimeout returns a client that shares c's connections, and gives the last member that it tries
// this long for a small request. Unlike a context's deadline, that limit stands still while the
// answer may be queued on a slow path. It must exceed two seconds for that.
func (c *Client) WithTimeout(timeout time.Duration) *Client {
	return &Client{cluster: c.cluster, members: c.members, timeout: timeout, forClients: c.forClients}
}

// OnBehalfOfClients returns a client that shares c's connections, and marks its requests with
// ForClients.
func (c *Client) OnBehalfOfClients() *Client {
	return &Client{cluster: c.cluster, members: c.members, timeout: c.timeout, forClients: true}
}

// Pin makes a linearizable read at any member. It returns a view of the member that has answered,
// and the revision of the read.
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
// sent a request that may have had an effect (session.mustNotRepeat). If all members fail, it
// returns the most severe error.
func (c *Client) do(ctx context.Context, work func(*session) error) error {
	var worst error
	first := int(c.cluster.preferred.Load())
	for i := range c.members {
		s := &session{member: c.members[(first+i)%len(c.members)], timeout: failoverTimeout, forClients: c.forClients}
		// The last member gets more time, since there is none left to fail over to.
		if i == len(c.members)-1 {
			s.timeout = cmp.Or(c.timeout, lastTimeout)
		}

		began := time.Now()
		err := s.run(ctx, work)
		// A suspect member lets later calls begin at the next one.
		if isMemberFault(err) && !endedTooSoon(ctx, began) {
			s.markSuspect()
		}

		switch {
		case err != nil && errors.Is(ctx.Err(), context.Canceled):
			return ctx.Err()
		case !isMemberFault(err), s.mustNotRepeat:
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

// doValue is like Client.do, for work that returns a result.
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

// ended reports whether ctx has ended, or its deadline has passed. gRPC can fail a call for its
// deadline before the context's own timer has fired.
func ended(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ctx.Err() != nil || (ok && time.Until(deadline) <= 0)
}

// endedTooSoon reports whether the caller's ctx has ended so soon after an attempt began that the
// member cannot be blamed for the attempt's failure.
func endedTooSoon(ctx context.Context, began time.Time) bool {
	return ended(ctx) && time.Since(began) < suspectAfter
}

// maxMessage is the size of the largest answer that the account can hold. An answer is in memory
// twice (messageCopies), encoded and decoded.
func (c *cluster) maxMessage() int {
	return int(min(c.cfg.Account.MaxReservation()/messageCopies, math.MaxInt32))
}

// inParallel calls work for each i from 0 to n-1, up to parallelCalls at a time. It stops at the
// first error.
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
