package link

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"sync"

	"golang.org/x/sync/semaphore"
	"golang.org/x/time/rate"

	"flotilla"
	"flotilla/internal/sys/crashpoint"
	"flotilla/server/keyspaces"
	"flotilla/server/link/source"
)

// Config has the settings of a Manager. The zero value is usable.
type Config struct {
	Logger *slog.Logger
	// Dial connects to a member of a source. If it is nil, TCP is used.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
}

// Manager is one node's part of all links.
//
// The work of a link is done by a runner, at the keyspace's leader. The Manager starts a runner
// whenever its node begins to lead a linked keyspace (lead), and the runner ends with that term.
// Commands such as Follow and Switch may be given at any node. The Manager there passes them to the
// leader's Manager, which finds the runner (enter).
//
// Not every node may be able to reach the source. So a runner surveys the keyspace's voters: it
// asks each to probe the source. It then limits the leadership to those that reach it.
//
// A Manager is safe for concurrent use.
type Manager struct {
	// replayBytes bounds the size of the commands that the replayers commit several at a time.
	replayBytes *semaphore.Weighted

	node *keyspaces.Node
	host *flotilla.Host
	log  *slog.Logger
	dial func(ctx context.Context, addr string) (net.Conn, error)
	// largeRequests holds the clients' requests that this node is passing to a keyspace's leader,
	// and that are too large to be sent in the call itself. The call carries a ticket instead,
	// which is the key in this map, and the leader fetches the request with it.
	largeRequests sync.Map
	// snapshots bounds how many snapshots of sources are fetched at a time.
	snapshots *semaphore.Weighted
	// prober probes sources when a runner, at any node, surveys this node. surveyRate limits the
	// rate of the routine surveys that this node's runners start.
	prober     source.Prober
	surveyRate *rate.Limiter
	// handedOver holds the groups whose leadership this node has handed to another voter within the
	// last handOverInterval. It does not hand them over again during that time.
	handedOver sync.Map
	// afterStep, if set, lets a test act between two steps of a switch.
	afterStep func(crashpoint.Point)

	// Close cancels ctx, and then waits for the runners, which running counts.
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu      sync.Mutex
	runners map[flotilla.GroupID]*runner
}

// Start returns a Manager that runs the link of every keyspace that n leads, now or later. Call it
// once, after n.Start.
func Start(n *keyspaces.Node, cfg Config) *Manager {
	m := &Manager{
		node:        n,
		host:        n.Host(),
		log:         cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)),
		dial:        cfg.Dial,
		replayBytes: semaphore.NewWeighted(maxReplayBytes),
		snapshots:   semaphore.NewWeighted(maxSnapshots),
		runners:     map[flotilla.GroupID]*runner{},
		surveyRate:  rate.NewLimiter(surveysPerSecond, surveysPerSecond),
	}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	m.serve()
	n.RunLinks(m.lead)
	return m
}

// serve registers the handlers for the calls that other nodes make. Most calls go to the runner of
// a keyspace. The last four are served by the Manager itself.
func (m *Manager) serve() {
	m.serveForwarding()
	reportService.serve(m, (*runner).serveReport)
	compareService.serve(m, (*runner).serveCompare)
	configureService.serve(m, (*runner).serveConfigure)
	switchService.serve(m, (*runner).serveSwitch)
	adviceService.serve(m, (*runner).serveAdvice)
	finishService.serve(m, (*runner).serveFinish)
	settleService.serve(m, (*runner).serveSettle)
	addressService.serve(m, (*runner).serveAddress)
	deletedService.serve(m, (*runner).serveDeleted)
	surveyService.serve(m, (*runner).serveSurvey)
	keyspaces.TrueTTLsService.Serve(m.host, m.serveTrueTTLs)
	probeService.Serve(m.host, m.serveProbe)
	identifyService.Serve(m.host, m.serveIdentify)
	followService.Serve(m.host, m.serveFollow)
}

// Close ends the runners and waits for them. The links go on at the next leaders.
func (m *Manager) Close() {
	m.mu.Lock()
	m.cancel()
	m.mu.Unlock()
	m.running.Wait()
}

// lead runs the link of a keyspace for one term of this node's leadership. If lead returns before
// the term ends, the node calls it again.
func (m *Manager) lead(ctx context.Context, id flotilla.GroupID, term flotilla.Term, paused bool) {
	r, err := newRunner(ctx, m, id, term, paused)
	if err != nil {
		m.log.Warn("cannot run the link of a keyspace", "group", id, "error", err)
		return
	}
	defer r.source.Close()
	defer r.cancel()
	stop := context.AfterFunc(m.ctx, r.cancel) // Close ends the runner too
	defer stop()
	if m.add(r) {
		// LimitLeaders restricts the nodes to which the leadership may be moved for balance, and
		// nil lifts that limit. Deferred calls run in reverse order, so the limit is lifted only
		// after remove has waited for the calls that r serves. Such a call might otherwise set a
		// limit again.
		defer r.group.LimitLeaders(nil)
		defer m.remove(r)
		// Keep the leadership here until the first survey has shown which voters reach the source.
		r.group.LimitLeaders([]flotilla.NodeID{m.host.NodeID()})
		r.run()
	}
}

// add registers r, and reports whether it may run. After Close, no runner may.
func (m *Manager) add(r *runner) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ctx.Err() != nil {
		return false
	}
	m.running.Add(1)
	m.runners[r.id] = r
	return true
}

// remove unregisters r, and waits for the calls that r still serves.
func (m *Manager) remove(r *runner) {
	defer m.running.Done()
	m.mu.Lock()
	delete(m.runners, r.id)
	m.mu.Unlock()
	r.calls.Wait()
}

// enter returns the runner of a keyspace, or nil if none is running at this node, or if it is
// paused. It adds one to the runner's count of calls in progress, so the caller must call
// r.calls.Done when it has finished.
func (m *Manager) enter(id flotilla.GroupID) *runner {
	const evenIfPaused = false
	return m.enterIf(id, evenIfPaused)
}

// enterIf is enter, and can also return a paused runner.
func (m *Manager) enterIf(id flotilla.GroupID, evenIfPaused bool) *runner {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.runners[id]
	if r == nil || r.ctx.Err() != nil || (r.paused && !evenIfPaused) {
		return nil
	}
	r.calls.Add(1)
	return r
}
