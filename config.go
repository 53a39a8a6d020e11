package flotilla

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla/catalog"
	"flotilla/catalog/birth"
	"flotilla/internal/replica/guard"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/budget"
	"flotilla/quictransport/framing"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// Config configures a node. A zero field takes its default, or the value stored in the data
// directory.
type Config struct {
	// Dir is the data directory; created with mode 0700. Required. Open resolves all relative paths
	// once: the working directory may change afterwards.
	Dir string
	// NodeID is required on the first start from Dir; later it may be 0, and contradicting Dir is
	// an error.
	NodeID NodeID
	// Cluster is the cluster's name as in the certificates. Default "flotilla", or what Dir says.
	Cluster string

	// Listen is the UDP address for peers and native clients; default 127.0.0.1:7400, port 0 any
	// that is free. Conn, when set, is used instead and is closed by the node. Unless it is a
	// *net.UDPConn, a peer's death takes an election timeout to notice. If Listen has the machine's
	// own name and that leads to loopback, as on Debian, the node listens on all addresses.
	Listen string
	Conn   net.PacketConn
	// Advertise is what others dial. Default: the address in InitialCluster, else the one
	// listened on.
	Advertise string
	// HTTPAddr is advertised to the cluster, so that clients find the node's HTTP side. May
	// be empty.
	HTTPAddr string
	// EtcdAddr is advertised to the peers, so that etcd's clients find this node: up to 512 visible
	// ASCII characters. May be empty.
	EtcdAddr string
	// Version is the program's version, shown in every node's status: up to 64 visible ASCII
	// characters. May be empty.
	Version string
	// Zone names the nodes that may fail together with this one, such as a rack or a cloud's
	// availability zone. Each group's voters are spread over the zones. It may be empty, and may
	// differ at the next start. It takes effect once no node runs version 0.2 or older, and such
	// nodes cannot take part afterwards.
	Zone string

	// InitialCluster is the fixed set of nodes that a new cluster starts with, the same at each of
	// them. Bootstrap starts a new cluster of this node alone. One of the two is needed on the
	// first start from Dir. At a later start, a list of the same nodes at other addresses moves
	// them there (docs/reference/recovery.md).
	InitialCluster map[NodeID]string
	Bootstrap      bool
	// FoundingWait is how long a node that bootstraps a cluster alone listens before it is ready.
	// If a member of an earlier cluster dials it, then or later, it fails with an *UnsafeError.
	// Running members dial within ElectionTimeout plus 1.5 s. Default 0.
	FoundingWait time.Duration
	// Join lists addresses of members of a running cluster. At the first start from Dir one of them
	// admits this node, which then gets replicas automatically. Once Dir has taken part in a
	// cluster, Join is ignored. If TLSDir has no certificate, JoinToken (from Admin.JoinToken)
	// obtains one.
	Join      []string
	JoinToken string
	// Groups and Replication apply when the cluster is created: the data groups 1 to Groups, each
	// with up to Replication voters. Defaults 4 and 3. Admin.Set changes the replication later.
	Groups      int
	Replication int

	// TLS holds the node's certificate. If it is nil, TLSDir (default Dir/tls) is read.
	TLS    *pki.Source
	TLSDir string
	// CADir is an alternative to TLS and TLSDir: a directory with the cluster's CA and its key,
	// from which the node issues and renews its own certificate. If it does not exist when a
	// cluster is bootstrapped, it is created. Nodes on one machine can share it; for others, copy
	// it before their first start. Read access to it gives all rights in the cluster.
	CADir string

	// Heartbeat is the tick of the node. ElectionTimeout is the shortest silence after which a
	// leader is replaced. On Linux, a leader whose process has died on a machine that still answers
	// is replaced immediately. Defaults 100 ms and 1 s.
	Heartbeat       time.Duration
	ElectionTimeout time.Duration

	// SnapshotThreshold is the number of log bytes after which a group writes a snapshot and
	// discards the log before it. Default 64 MiB. A log that has 1 MiB and four times the size of
	// its state gets one sooner, at a write after 300 election timeouts, unless the threshold is
	// above the default. A machine that is no Snapshotter keeps its whole log. The log files, which
	// all groups share, are four times this size, between 16 and 256 MiB; several exist at any
	// time. The snapshots of a keyspace above a quarter of this size refer to its file instead of
	// copying it.
	//
	// SnapshotChunk (bytes) and SnapshotRate (bytes per second) govern writing and sending
	// snapshots. The chunk is 256 KiB by default, and is reduced so that it takes at most a quarter
	// of a second. Without a rate, snapshots are written and exported at 32 MiB/s, and a transfer
	// to a replica takes what clients leave free, or more if it must to outrun the log.
	SnapshotThreshold int64
	SnapshotChunk     int64
	SnapshotRate      int64
	// ScrubInterval is the time between two passes that check all files for corruption. Default an
	// hour; negative means never.
	ScrubInterval time.Duration
	// CheckInterval is the time between two passes in which the groups led here compare their
	// replicas, if their machine is Comparable and has changed. The default, 0, is off: this node
	// neither leads a check nor takes part in one. To switch checks on, set it on all nodes. An
	// hour is a good value.
	CheckInterval time.Duration

	// NewMachine creates the state machine of a data group, and OpenMachine is for a constructor
	// that can fail. Exactly one is required. It is called for each group, four by default, and
	// must return a separate machine for each (but see Shared). After an error, a panic or a nil
	// machine the group is out of service on this node until its next start, and its data stays.
	// After an error that may pass (see ErrReopen), the constructor is called again.
	NewMachine  func(GroupID) StateMachine
	OpenMachine func(GroupID) (StateMachine, error)
	// MachineWorkers bounds how many machines of data groups run at the same time, and how many
	// write a snapshot at the same time. Goroutines are started as they are needed. As long as
	// fewer machines than that block, they delay no other group. Default 256.
	MachineWorkers int
	// NoGoexit promises that no machine and no Vet (the command validator below) calls
	// runtime.Goexit, as testing.T.Fatal does. That saves a goroutine per call of Vet. Panics are
	// still contained. If the promise is broken, groups may hang.
	NoGoexit bool
	// Vet, if set, validates each command of a data group before it is proposed; an error or a
	// panic refuses the command. Set it if Apply fails on malformed commands: once in the log, such
	// a command takes the group out of service on every node. Any goroutine may call it. It must
	// neither block nor change the command.
	Vet func(command []byte) error
	// Kinds are further kinds of machines by name, for groups created by Admin.CreateGroup. All
	// nodes need the same.
	Kinds map[string]Kind
	// OpenKind creates the machines of the Kinds that have no New. It is for constructors that can
	// fail, like OpenMachine.
	OpenKind func(kind string, id GroupID) (StateMachine, error)
	// Keyspaces says that Kinds has the machine of keyspaces, as catalog.KeyspaceKind. Groups of
	// that kind are then created only with a name, and take commands of up to MaxKeyspaceCommand
	// bytes. Its Vet must not block. Package server/keyspaces sets it.
	Keyspaces bool
	// LeaveClosed names keyspaces that this node does not open, for a bug that ends the process
	// although panics are caught. Their replicas here are out of service and keep their files, and
	// the etcd port refuses their clients. They can still be deleted.
	LeaveClosed []string
	// EtcdFiles imports and exports keyspaces. Package server/keyspaces sets it.
	EtcdFiles EtcdFiles
	// KeyspaceMemory returns the account in which a keyspace's replies to other nodes count.
	// Package server/keyspaces sets it.
	KeyspaceMemory func(GroupID) *budget.Account
	// ClientConn takes over connections that speak the client protocol, in a goroutine of their
	// own; nil refuses them.
	ClientConn func(*quic.Conn)
	// RestrictedClients promises that ClientConn enforces pki.PeerRights, as package server does.
	// Without it, a client with a restricted certificate fails in the handshake.
	RestrictedClients bool
	// HandshakeFailed is called for each handshake at Listen that has not finished, for an audit
	// log. Anybody can cause calls, and they are concurrent. It must not block. May be nil.
	HandshakeFailed func(from net.Addr, why error)
	// Logger gets the node's events; default none. For its metrics, see package server/metrics.
	// Without a Logger, two mistakes that lose data are still reported to slog.Default: a machine
	// that groups share, and a machine that began with state.
	Logger *slog.Logger
}

// Kind is a named kind of state machine. Its fields correspond to Config.NewMachine and Config.Vet.
type Kind struct {
	New func(GroupID) StateMachine
	Vet func(command []byte) error
}

// Defaults and limits of a Config, with the reason of each.
const (
	defaultCluster     = "flotilla"
	defaultListen      = "127.0.0.1:7400" // loopback: nothing is exposed that nobody asked for
	defaultGroups      = 4                // twice the cores of a small machine
	defaultReplication = 3
	defaultHeartbeat   = 100 * time.Millisecond
	defaultElection    = time.Second
	// Corruption is rare, and only has to be found before a second copy is corrupt too.
	defaultScrub = time.Hour

	maxGroups   = 10_000 // tested up to here
	maxReplicas = 9      // larger quorums only add cost
	// minElectionHeartbeats keeps one lost heartbeat from costing a leadership.
	minElectionHeartbeats = 3
	minHeartbeat          = time.Millisecond
	// Snapshots at this rate do not delay heartbeats and votes.
	defaultRate = 32 << 20
	minRate     = 64 << 10
	// chunksPerSecond is the minimum rate of chunks. Transfers share the bandwidth, and a silent
	// one is cancelled.
	chunksPerSecond  = 4
	defaultThreshold = 64 << 20
	minThreshold     = 4 << 10
	// A log file holds several thresholds, so disk use stays proportional to the live entries. The
	// lower bound leaves room for entries copied forward from older files. The upper bound keeps a
	// file quick to read at a start.
	thresholdsPerLogFile = 4
	minLogFile           = 16 << 20
	maxLogFile           = 256 << 20
	maxElection          = time.Hour
)

// Validate returns all errors of c, joined. It does not read the data directory; Open reports
// contradictions with that.
func (c Config) Validate() error {
	var errs birth.Faults
	d := c.withDefaults()
	errs.If(c.Dir == "", "no data directory: set Dir")
	errs.If(c.NodeID > wire.MaxNodeID, "node id %d: must be 1 to 2^63-1", c.NodeID)
	err := pki.ValidateCluster(d.Cluster)
	errs.If(err != nil, "%v", err)
	errs.If(!catalog.ValidVersion(c.Version), "version %q: up to 64 visible ASCII characters", c.Version)
	errs.If(
		len(c.EtcdAddr) > framing.MaxEtcdAddr || !catalog.Visible(c.EtcdAddr),
		"etcd address %q: up to %d visible ASCII characters",
		c.EtcdAddr,
		framing.MaxEtcdAddr,
	)
	err = catalog.CheckZone(c.Zone)
	errs.If(c.Zone != "" && err != nil, "%v", err)
	errs.If(c.NewMachine == nil && c.OpenMachine == nil, "no state machines: set NewMachine")
	errs.If(c.NewMachine != nil && c.OpenMachine != nil, "set NewMachine or OpenMachine, not both")
	errs.If(c.MachineWorkers < 0, "%d machine workers: 1 at least", c.MachineWorkers)
	errs.If(c.Bootstrap && len(c.InitialCluster) > 0, "give either bootstrap or an initial cluster, not both")
	errs.If(
		len(c.Join) > 0 && (c.Bootstrap || len(c.InitialCluster) > 0),
		"a node either joins a cluster or starts a new one, not both",
	)
	errs.If(
		c.CADir != "" && (c.TLS != nil || c.TLSDir != "" || c.JoinToken != ""),
		"with CADir the node issues its own certificate: leave out TLS, TLSDir and JoinToken",
	)
	for name, k := range c.Kinds {
		errs.If(name == "" || k.New == nil && c.OpenKind == nil, "kind %q of state machines: it needs a name and New",
			name)
	}

	_, hasKind := c.Kinds[catalog.KeyspaceKind]
	errs.If(c.Keyspaces && !hasKind, "keyspaces need the kind %q of state machines", catalog.KeyspaceKind)
	for _, name := range c.LeaveClosed {
		err = catalog.CheckKeyspaceName(name)
		errs.If(err != nil, "keyspace to leave closed: %v", err)
	}

	errs = append(errs, birth.CheckNodes(c.InitialCluster)...)
	errs.If(c.Groups < 0 || c.Groups > maxGroups, "%d groups: 1 to %d", c.Groups, maxGroups)
	errs.If(c.Replication < 0 || c.Replication > maxReplicas, "replication %d: 1 to %d", c.Replication, maxReplicas)
	errs.If(d.Heartbeat < minHeartbeat, "heartbeat %v: %v at least", d.Heartbeat, minHeartbeat)
	errs.If(d.ElectionTimeout < minElectionHeartbeats*d.Heartbeat || d.ElectionTimeout > maxElection,
		"election timeout %v: at least %d heartbeats (%v), at most %v", d.ElectionTimeout, minElectionHeartbeats,
		minElectionHeartbeats*d.Heartbeat, maxElection)
	errs.If(d.SnapshotThreshold < minThreshold, "snapshot threshold of %d bytes: %d at least",
		d.SnapshotThreshold, minThreshold)
	errs.If(d.SnapshotChunk < snapshotstream.MinChunk || d.SnapshotChunk > snapshotstream.MaxChunk,
		"snapshot chunk of %d bytes: %d to %d", d.SnapshotChunk, snapshotstream.MinChunk, snapshotstream.MaxChunk)
	errs.If(d.SnapshotRate < minRate, "snapshot rate of %d bytes per second: %d at least", d.SnapshotRate, minRate)
	return errors.Join(errs...)
}

// logFile returns the size in bytes at which a file of the log is followed by the next one.
func (c *Config) logFile() int64 {
	return max(minLogFile, thresholdsPerLogFile*min(c.SnapshotThreshold, maxLogFile/thresholdsPerLogFile))
}

// withDefaults returns c with its defaults filled in. Compare c with the catalog first, or a
// default would count as a contradiction.
func (c Config) withDefaults() Config {
	c.Cluster = cmp.Or(c.Cluster, defaultCluster)
	c.Listen = cmp.Or(c.Listen, defaultListen)
	c.Groups = cmp.Or(c.Groups, defaultGroups)
	c.Replication = cmp.Or(c.Replication, defaultReplication)
	c.Heartbeat = cmp.Or(c.Heartbeat, defaultHeartbeat)
	c.ElectionTimeout = cmp.Or(c.ElectionTimeout, defaultElection)
	c.SnapshotThreshold = cmp.Or(c.SnapshotThreshold, defaultThreshold)
	c.SnapshotChunk = cmp.Or(c.SnapshotChunk, snapshotstream.DefaultChunk)
	c.SnapshotRate = cmp.Or(c.SnapshotRate, defaultRate)
	c.SnapshotChunk = min(c.SnapshotChunk, max(c.SnapshotRate/chunksPerSecond, snapshotstream.MinChunk))
	c.ScrubInterval = cmp.Or(c.ScrubInterval, defaultScrub)
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c
}

// detach makes c independent of its caller. Paths become absolute, and maps and slices are copied.
// Logger, HandshakeFailed and ClientConn are wrapped, so that a panic in them does not end the
// process.
func (c *Config) detach() error {
	c.InitialCluster = maps.Clone(c.InitialCluster)
	c.Kinds = maps.Clone(c.Kinds)
	c.Join = slices.Clone(c.Join)
	c.LeaveClosed = slices.Clone(c.LeaveClosed)
	if c.Logger != nil {
		c.Logger = slog.New(guardedHandler{c.Logger.Handler()})
	}
	if notify := c.HandshakeFailed; notify != nil {
		c.HandshakeFailed = func(from net.Addr, why error) {
			_ = guard.Call(func() error {
				notify(from, why)
				return nil
			}) // not logged, because unauthenticated callers could flood the log
		}
	}

	if serve, log := c.ClientConn, c.withDefaults().Logger; serve != nil {
		c.ClientConn = func(conn *quic.Conn) {
			err := guard.Call(func() error {
				serve(conn)
				return nil
			})
			if err != nil {
				log.Error("ClientConn did not return: its connection is closed", "error", err)
			}
		}
	}
	return fileutil.MakeAbs(&c.Dir, &c.TLSDir, &c.CADir)
}

// guardedHandler drops a line of the log if the embedder's handler panics on it.
type guardedHandler struct{ slog.Handler }

func (h guardedHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return guarded(false, func() bool { return h.Handler.Enabled(ctx, level) })
}

func (h guardedHandler) Handle(ctx context.Context, r slog.Record) error {
	return guard.Call(func() error { return h.Handler.Handle(ctx, r) })
}

func (h guardedHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return guardedHandler{guarded(h.Handler, func() slog.Handler { return h.Handler.WithAttrs(attrs) })}
}

func (h guardedHandler) WithGroup(name string) slog.Handler {
	return guardedHandler{guarded(h.Handler, func() slog.Handler { return h.Handler.WithGroup(name) })}
}

// guarded returns the result of f, or fallback if f panics or ends its goroutine.
func guarded[T any](fallback T, f func() T) T {
	result := fallback
	_ = guard.Call(func() error {
		result = f()
		return nil
	}) // there is no log to report it to
	return result
}

// electionTicks is the election timeout in the unit of GroupStatus.SteadyTicks.
func (c *Config) electionTicks() int { return int(c.ElectionTimeout / c.Heartbeat) }
