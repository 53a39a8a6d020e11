package etcd

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/part"
	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/host/cluster/peeraddr"
	"flotilla/internal/inside"
	"flotilla/internal/util/budget"
	"flotilla/internal/util/fair"
	"flotilla/internal/util/guard"
	"flotilla/server/internal/activity"
	"flotilla/server/keyspaces"
)

// Server serves etcd's API at one node, for all keyspaces of the cluster. Its methods are safe for
// concurrent use.
//
// The listener accepts connections on one port, checks the clients' certificates, and puts each
// connection into one of three queues: for the gRPC server, for the HTTP server, or for a server
// that only tells rejected clients why. A call then finds its keyspace, is counted against the
// limits, and is carried out through node.
//
// Background loops follow the catalog, and end the calls of keyspaces that were deleted and of
// clients that have lost access. guard keeps a panic in one keyspace's work from ending the
// process, and guard.Loop restarts a loop after a panic.
type Server struct {
	// These fields are set by Serve, and never changed.

	cfg   Config
	host  *flotilla.Host
	node  *keyspaces.Node
	guard *guard.Guard
	// propose is node.Propose. Tests wrap it to lose outcomes and to delay commands.
	propose func(context.Context, *flotilla.Group, []byte) (flotilla.Result, error)
	// compareHash is bcrypt.CompareHashAndPassword. Tests wrap it to count hashes and to make them
	// take simulated time.
	compareHash func(hash, password []byte) error
	listener    *listener
	grpc        *grpc.Server
	http        *http.Server
	// contact checks periodically that the node's catalog is up to date, and makes the server
	// refuse clients if that has failed for too long. A node that is cut off from the cluster might
	// otherwise miss the revocation of a certificate.
	contact *certauth.Contact
	// methods maps each gRPC method's full name to its description.
	methods map[string]*method

	// The limits that all keyspaces share. Each is safe for concurrent use.

	// usage counts what the clients of all keyspaces use together, against the node's limits.
	usage usage
	// unassigned counts the calls that have no keyspace yet, such as health checks.
	unassigned unassignedCalls
	// passwords and signatures queue work that takes much processor time: hashing passwords, and
	// checking the signatures of login tokens.
	passwords, signatures *slowWork
	// passwordChecks lets logins with the same password share one run of bcrypt.
	passwordChecks *passwordChecks
	// tokens counts the login tokens in use at this node. learnedTokens counts those that other
	// nodes have reported to be in use.
	tokens, learnedTokens gauge
	// recorder keeps the records of each keyspace's clients and slow requests, for diagnoses.
	recorder *diagnose.Recorder
	// browsing limits the concurrent reads by the status page, on which an operator can browse
	// the keys.
	browsing *fair.Gate

	// The server's lifetime. Close cancels ctx under mu, so beginRequest admits no request that
	// Close would not wait for.

	ctx  context.Context
	stop context.CancelCauseFunc
	// closing is closed when Close begins, which is up to closeGrace before ctx ends.
	closing chan struct{}
	// running counts the goroutines that Close waits for.
	running sync.WaitGroup
	closed  sync.Once

	// stuck says that the node has heard of a newer epoch, and for some time has failed to catch up
	// with it. Only followEpoch writes stuck.
	stuck atomic.Bool
	// minLevelWaiters counts the calls in awaitMinLevel.
	minLevelWaiters atomic.Int32
	// notices holds problems with clients, which Findings reports to the operator.
	notices notices
	// sharedHosts has the hosts that noteSharedHosts has recorded.
	sharedHosts peeraddr.Aliases

	// mu guards the fields below, and each keyspace's strandedCtx, clientAccess and
	// standbyAccess.
	mu sync.RWMutex
	// administrable is host.Administrable, which fails while the node is behind the epoch. Tests
	// replace it to simulate that.
	administrable func() error
	// keyspaces has the state of each keyspace that a client has used at this node. followDeletions
	// removes an entry when its keyspace is deleted.
	keyspaces map[flotilla.GroupID]*keyspace
	// placeholders has the placeholder keyspaces, by the group whose memory account they use. A
	// call that needs no keyspace counts against the limits of its caller's placeholder.
	// followDeletions removes an entry when its keyspace is deleted.
	placeholders map[flotilla.GroupID]placeholdersByRights
}

// Serve begins to serve the cluster's keyspaces on l, and returns. The node must have been started.
// The server owns l, and closes it also if Serve fails. TLS uses the host's current certificates.
func Serve(l net.Listener, node *keyspaces.Node, cfg Config) (*Server, error) {
	err := cfg.complete()
	// Serve without TLS (Plain) only on loopback, unless the operator has accepted the risk
	// (UnsafePlain).
	if addr, ok := l.Addr().(*net.TCPAddr); cfg.Plain && !cfg.UnsafePlain && (!ok || !addr.IP.IsLoopback()) {
		err = fmt.Errorf("etcd: %s is not a loopback address, so it needs TLS", l.Addr())
	}
	if err != nil {
		_ = l.Close() // nothing was accepted
		return nil, err
	}

	s := &Server{
		cfg:           cfg,
		host:          node.Host(),
		node:          node,
		guard:         node.Guard(),
		propose:       node.Propose,
		methods:       methodsByName(),
		usage:         nodeUsage(cfg.Limits, node.Tenant(anonymousGroup).Memory.MaxReservation()),
		keyspaces:     map[flotilla.GroupID]*keyspace{},
		placeholders:  map[flotilla.GroupID]placeholdersByRights{},
		administrable: node.Host().Administrable,
		closing:       make(chan struct{}),
	}
	processors := runtime.GOMAXPROCS(0)
	s.passwords = newSlowWork(passwordShare, processors, waitingPasswords)
	s.signatures = newSlowWork(signatureShare, processors, waitingSignatures)
	s.ctx, s.stop = context.WithCancelCause(context.Background())
	s.listener = newListener(s.ctx, l, &s.cfg, s.host.TLS())
	if err := s.ReloadCertificateDir(); err != nil {
		s.stop(err)
		_ = l.Close()
		return nil, err
	}

	s.connectToNode()

	// Start the background work.
	s.startRecordingClients()
	s.contact.Provisional = s.host.Provisional
	s.running.Go(func() { s.contact.Run(s.ctx) })
	rejectionServer := newRejectionServer()
	context.AfterFunc(s.ctx, func() { _ = rejectionServer.Close() })
	s.running.Go(func() { _ = rejectionServer.Serve(s.listener.rejected) })
	s.running.Go(func() { s.guard.Loop(s.ctx, "following changes of access", s.followAccess) })
	s.grpc, s.http = s.newGRPC(), s.newHTTP()
	view := s.host.View()
	s.running.Go(func() { s.followDeletions(view) })
	s.running.Go(func() { s.guard.Loop(s.ctx, "following the epoch", s.followEpoch) })
	s.shareLogins()
	// Answer other nodes that ask how a client should connect to this port.
	ops.ConnectService.Serve(s.host, s.serveInstructions)
	s.node.SetRequestLimits(keyspaces.RequestLimits{
		Bytes:  int64(s.cfg.Limits.RequestBytes),
		TxnOps: int64(s.cfg.Limits.TxnOps),
	})
	s.node.SetHosts(s.hosts)
	// Begin to accept clients.
	s.running.Go(s.listener.run)
	// Each Serve fails only once its queue is closed.
	s.running.Go(func() { _ = s.grpc.Serve(s.listener.grpc) })
	s.running.Go(func() { _ = s.http.Serve(s.listener.http) })
	return s, nil
}

// connectToNode gives the listener and the checks of access what they need from the node: its
// memory budget, its meters and its catalog.
func (s *Server) connectToNode() {
	node := s.node
	s.listener.memory = func(id flotilla.GroupID) *budget.Account { return node.Tenant(id).Memory }
	s.listener.meter = func(id flotilla.GroupID) *activity.Meter { return node.Tenant(id).Meter }
	s.browsing = fair.NewGate(maxBrowsing)
	// Clients without a certificate share one memory account. Derive from its size how many
	// connections they may have, and how many calls that have no keyspace yet.
	connections, calls := anonymousCapacity(node.Tenant(anonymousGroup).Memory)
	s.listener.maxAnonymous = min(s.listener.maxAnonymous, connections)
	s.unassigned.all.limit, s.unassigned.byOrigin = calls, map[netip.Prefix]*gauge{}
	s.listener.view = s.host.View
	s.listener.catchUp = func(ctx context.Context) {
		// If this fails, the handshake uses the catalog as it is.
		_ = inside.CatchUp(ctx, s.host, catalogsync.Strict)
	}
	s.contact = &certauth.Contact{
		Limit:  s.cfg.CutOffAfter,
		OnLoss: s.endDenied,
		CatchUp: func(ctx context.Context) error {
			return inside.CatchUp(ctx, s.host, catalogsync.ModeForCutOff(s.cfg.CutOffAfter))
		},
	}
}

// shareLogins begins to share the checks of passwords and the uses of tokens with the other nodes.
func (s *Server) shareLogins() {
	s.passwordChecks = newPasswordChecks(s.ctx)
	s.compareHash = bcrypt.CompareHashAndPassword
	s.tokens.limit, s.learnedTokens.limit = maxNodeTokens, maxNodeTokens
	passwordService.Serve(s.host, s.servePassword)
	tokenAnnounceService.Serve(s.host, s.serveTokenAnnouncement)
	tokenListService.Serve(s.host, s.serveTokenList)
	tokenGroupsService.Serve(s.host, s.serveTokenGroups)
	s.running.Go(func() { s.guard.Loop(s.ctx, "fetching the tokens in use", s.fetchTokenUses) })
	s.running.Go(func() {
		s.guard.Loop(s.ctx, "telling of the tokens in use", s.announceTokenUses)
	})
}

// Addr is the address that the server listens on.
func (s *Server) Addr() string { return s.listener.socket.Addr().String() }

// closeGrace is how long requests go on as usual after Close has begun. In that time a write still
// waits for a leader, and a Lock or Campaign for its turn. Their clients would not repeat them.
const closeGrace = time.Second

// Close sends clients to other nodes and ends their streams. It lets requests in progress finish
// until ctx ends, then closes all connections. A request that only waits, for a leader or a lock,
// is given a second. Call Close before Host.Close.
func (s *Server) Close(ctx context.Context) (err error) {
	s.closed.Do(func() {
		close(s.closing)
		err = s.listener.socket.Close()
		// If ctx ends before the requests have finished, cut off their clients.
		defer context.AfterFunc(ctx, s.listener.disconnectAll)()
		stop := func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.stop(rpctypes.ErrGRPCStopped)
		}
		defer context.AfterFunc(ctx, stop)()
		defer time.AfterFunc(closeGrace, stop).Stop()

		// Both servers tell their clients to go elsewhere, and wait for the calls in progress.
		var draining sync.WaitGroup
		draining.Go(s.grpc.GracefulStop)
		if s.http.Shutdown(ctx) != nil {
			s.listener.disconnectAll()
		}
		draining.Wait()
		stop()
		s.running.Wait()
		s.passwordChecks.wait()
	})
	return err
}

// beginRequest counts the caller in s.running and returns true, unless Close has ended ctx. After
// true, the caller must call s.running.Done.
func (s *Server) beginRequest() bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.ctx.Err() != nil {
		return false
	}
	s.running.Add(1)
	return true
}

// Part returns the port's findings and metrics, and its view of the keys for the status page, for
// Server.Add of package server.
func (s *Server) Part() part.Part {
	return part.Part{Findings: s.Findings, Collectors: []prometheus.Collector{s.Collector()}, Browse: s.Browse}
}
