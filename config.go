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
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/budget"
	"flotilla/internal/util/guard"
	"flotilla/quictransport/framing"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// Config configures a node. A zero field takes its default, or the value stored in the data
// directory.
type Config struct {
	// Dir is the data directory, and is required. It is created with mode 0700. Open makes all
	// relative paths absolute, so the working directory may change afterwards.
	Dir string
	// NodeID is the node's id. It is required on the first start from Dir. Later it may be 0, and
	// any other value must match the id stored in Dir.
	NodeID NodeID
	// Cluster is the cluster's name, as it appears in the certificates. The default is the name
	// stored in Dir, or "flotilla" on the first start.
	Cluster string

	// Listen is the UDP address for peers and for clients of flotilla's own protocol. The default
	// is 127.0.0.1:7400, and port 0 picks a free port. If Listen has the machine's own name and
	// that name resolves to loopback, as on Debian, the node listens on all addresses.
	//
	// Conn, if set, is used instead of Listen, and is closed by the node. Only a *net.UDPConn
	// reports that a peer's port has closed. With any other type, it takes an election timeout to
	// notice that a peer has died, and a packet that this machine drops can end a connection.
	Listen string
	Conn   net.PacketConn
	// Advertise is the address that other nodes dial to reach this one. The default is this node's
	// address in InitialCluster, or else the address that it listens on. A host name in Listen
	// stays a name, unless it leads to loopback.
	Advertise string
	// HTTPAddr is the address of the node's HTTP server. It is only advertised to the cluster, so
	// that clients can find that server. It may be empty.
	HTTPAddr string
	// EtcdAddr is the address at which etcd's clients reach this node. It is advertised to the
	// peers. It has up to 512 visible ASCII characters, and may be empty.
	EtcdAddr string
	// Version is the program's version, shown in every node's status: up to 64 visible ASCII
	// characters. May be empty.
	Version string
	// MachineVersion is the highest version of its own state machines that the program knows, one
	// number for all kinds. Add one when you add a command or change what one does, and have Vet
	// mark the new commands with NeedsVersion. Programs that do not set it have the version 0.
	MachineVersion uint32
	// Zone is the name of a set of nodes that may fail together, such as a rack or a cloud's
	// availability zone. Each group's voters are spread over the zones. It may be empty, and may
	// differ at the next start.
	Zone string

	// InitialCluster has the ids and addresses of the nodes that a new cluster starts with. It must
	// be the same at each of them. Bootstrap instead starts a new cluster of this node alone. The
	// first start from Dir needs one of the two, or Join. If a later start lists the same nodes
	// with other addresses, the cluster adopts those addresses (docs/reference/recovery.md).
	//
	// Both may stay set. A member notes that it is one in the file member-ID of TLSDir or CADir,
	// and with an empty Dir it then founds no second cluster. If the node cannot write there, if
	// that directory is lost together with Dir, or with TLS, use Join after the first start.
	InitialCluster map[NodeID]string
	Bootstrap      bool
	// FoundingWait is how long a node that bootstraps a cluster alone holds requests back.
	// Such a node may really be a member of an existing cluster that has lost its data. If a member
	// of that cluster dials the node, during the wait or later, the node fails with an
	// *UnsafeError. If that member has another CA, the wait lasts as long as it dials. Running
	// members dial within ElectionTimeout plus 1.5 s, which is the default, up to 10 s. A negative
	// value means no wait, which is the default if Listen has the port 0.
	FoundingWait time.Duration
	// Join lists addresses of members of a running cluster. At the first start from Dir one of them
	// admits this node, which then gets replicas automatically. Once Dir has taken part in a
	// cluster, Join is ignored. If TLSDir has no certificate, JoinToken (from Admin.JoinToken)
	// obtains one.
	Join      []string
	JoinToken string
	// StartEmpty, if not empty, makes Open rename the node's data into a folder below Dir/aside,
	// and go on as at a first start. It is for a directory that the node cannot use any more, and
	// needs NodeID and one of Join, InitialCluster and Bootstrap. The value is a label, such as the
	// date. Each label acts once on a directory, so it may stay set. While it is set, Join
	// overrides InitialCluster and Bootstrap. The log and the errors of Open call it --start-empty.
	StartEmpty string
	// Groups and Replication are used only when the cluster is created. It then gets the data
	// groups 1 to Groups, each with up to Replication voters. A data group is any group but group
	// 0, which holds the cluster's catalog. The defaults are 4 and 3. Admin.Set changes the
	// replication later.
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

	// Heartbeat is the interval between a leader's heartbeats, and the node's unit of time (a
	// tick). ElectionTimeout is how long a leader must at least be silent before it is replaced. On
	// Linux, a leader is replaced immediately if its process has died and its machine still
	// answers. The defaults are 100 ms and 1 s.
	Heartbeat       time.Duration
	ElectionTimeout time.Duration

	// SnapshotThreshold is the number of log bytes after which a group writes a snapshot and
	// discards the log before it. The default is 64 MiB. A machine that is not a Snapshotter keeps
	// its whole log. The threshold has three more effects:
	//   - Unless it is above the default, a group with a small state writes a snapshot sooner. That
	//     happens at a write after 300 election timeouts, if the log has at least 1 MiB and is four
	//     times the size of the state.
	//   - The log files, which all groups share, are four times its size, but between 16 and 256
	//     MiB. Several exist at any time.
	//   - If a keyspace is larger than a quarter of it, the keyspace's snapshots refer to its file
	//     instead of copying the file. So do those of a Durable machine with StateSize.
	//
	// SnapshotChunk is the size in bytes of the pieces in which snapshots are written and sent. It
	// is 256 KiB by default, and is reduced so that a chunk takes at most a quarter of a second at
	// SnapshotRate.
	//
	// SnapshotRate limits the bytes per second for writing and sending snapshots. If it is 0,
	// snapshots are written and exported at 32 MiB/s. A transfer to a replica then uses the
	// capacity that clients leave free, or more if that is needed to outrun the growth of the log.
	SnapshotThreshold int64
	SnapshotChunk     int64
	SnapshotRate      int64
	// ScrubInterval is the time between two passes that check all files for corruption. Default an
	// hour; negative means never.
	ScrubInterval time.Duration
	// CheckInterval is the time between two rounds of checks. In a check, the replicas of a group
	// that this node leads compare hashes of their state. A group is checked only if its machine is
	// Comparable and has changed. With the default, 0, this node neither leads a check nor takes
	// part in one. To switch checks on, set it on all nodes. An hour is a good value.
	CheckInterval time.Duration

	// NewMachine creates the state machine of a data group. OpenMachine does the same, but can
	// return an error. Exactly one of them is required. It is called for each group, and must
	// return a separate machine for each, unless the machine implements Shared. Calls for different
	// groups may run at the same time.
	//
	// If it fails, panics or returns nil, the group is out of service on this node until the node's
	// next start. The group's data is kept. The exception is a temporary error (see ErrReopen),
	// after which the constructor is called again.
	NewMachine  func(GroupID) StateMachine
	OpenMachine func(GroupID) (StateMachine, error)
	// MachineWorkers bounds how many machines of data groups run at the same time, and how many
	// write a snapshot at the same time. Goroutines are started as they are needed. As long as
	// fewer machines than that block, they delay no other group. Default 256. If it is set, Open
	// also calls that many constructors at a time, as far as they take over 50 ms.
	MachineWorkers int
	// NoGoexit promises that no machine and no Vet (the command validator below) calls
	// runtime.Goexit, as testing.T.Fatal does. That saves a goroutine per call of Vet. Panics are
	// still contained. If the promise is broken, groups may hang.
	NoGoexit bool
	// Vet, if set, validates each command of a data group before it is proposed; an error or a
	// panic refuses the command. Set it if Apply fails on malformed commands: once in the log, such
	// a command takes the group out of service on every node. Any goroutine may call it. It must
	// neither block nor change the command. For a command of a newer version, see NeedsVersion.
	Vet func(command []byte) error
	// Kinds holds further kinds of state machines, by name, for groups created by
	// Admin.CreateGroup. All nodes must have the same kinds.
	Kinds map[string]Kind
	// KindVersions has, for each of the Kinds that an upgrade has added, the MachineVersion that
	// came with it. The cluster gets no group of that kind before it has reached that version. For
	// a kind that is not listed, a node goes by the programs that it remembers having run, and a
	// new node remembers none.
	KindVersions map[string]uint32
	// OpenKind creates the machines of the Kinds that have no New. It is for constructors that can
	// fail, like OpenMachine.
	OpenKind func(kind string, id GroupID) (StateMachine, error)
	// Keyspaces enables keyspaces, which are groups that speak etcd's API. Kinds must then have
	// their machine under the name catalog.KeyspaceKind, and that kind's Vet must not block. Groups
	// of that kind are then created only with a name. Package server/keyspaces sets it.
	Keyspaces bool
	// LeaveClosed names keyspaces that this node does not open. It is an emergency measure for a
	// keyspace that triggers a bug which ends the process, although the node catches panics. The
	// replicas of these keyspaces on this node are out of service and keep their files, and the
	// etcd port refuses their clients. The keyspaces can still be deleted.
	LeaveClosed []string
	// EtcdFiles imports and exports keyspaces. Package server/keyspaces sets it.
	EtcdFiles EtcdFiles
	// KeyspaceMemory returns the memory budget of a keyspace. Requests that other nodes forward to
	// this one, and the replies to them, are charged to it. Package server/keyspaces sets it.
	KeyspaceMemory func(GroupID) *budget.Account
	// ClientConn is called, in a new goroutine, to serve each connection that speaks the client
	// protocol. If it is nil, such connections are refused.
	ClientConn func(*quic.Conn)
	// RestrictedClients promises that ClientConn enforces pki.PeerRights, as package server does.
	// Without it, a client with a restricted certificate fails in the handshake.
	RestrictedClients bool
	// HandshakeFailed is called for each handshake at Listen that has not finished, for an audit
	// log. Anybody can cause calls, and they are concurrent. It must not block. May be nil.
	HandshakeFailed func(from net.Addr, why error)
	// Logger receives the node's events. By default they are discarded, except for two mistakes
	// that lose data, which are then reported to slog.Default: several groups share one machine, or
	// a new machine already has state. For the node's metrics, see package server/metrics.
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
	// defaultScrub can be long, because corruption is rare and only has to be found before a second
	// copy is corrupt too.
	defaultScrub = time.Hour

	maxGroups   = 10_000 // tested up to here
	maxReplicas = 9      // larger quorums only add cost
	// minElectionHeartbeats is the minimum ElectionTimeout, in heartbeats. It ensures that one lost
	// heartbeat does not cause an election.
	minElectionHeartbeats = 3
	minHeartbeat          = time.Millisecond
	// defaultRate is the default SnapshotRate. Snapshots at this rate do not delay heartbeats
	// and votes.
	defaultRate = 32 << 20
	minRate     = 64 << 10
	// chunksPerSecond is the minimum number of snapshot chunks that SnapshotRate must allow per
	// second. Concurrent transfers share that rate, and a transfer that is silent for too long is
	// cancelled, so a chunk must not take long.
	chunksPerSecond  = 4
	defaultThreshold = 64 << 20
	minThreshold     = 4 << 10
	// The size of a log file is thresholdsPerLogFile times SnapshotThreshold, so that disk use
	// stays proportional to the entries that are still needed. minLogFile leaves room for entries
	// that are copied from older files. maxLogFile keeps a file quick to read when the node starts.
	thresholdsPerLogFile = 4
	minLogFile           = 16 << 20
	maxLogFile           = 256 << 20
	maxElection          = time.Hour
)

// Validate returns all errors of c, joined. It does not read the data directory; Open reports
// contradictions with that.
func (c Config) Validate() error {
	// errs.If adds an error with the given text if its condition is true.
	var errs bootstrap.Faults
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
	errs.If(
		c.MachineVersion > 0 && !c.hasVet() && len(c.KindVersions) == 0,
		"machine version %d needs a Vet that marks its commands with NeedsVersion",
		c.MachineVersion,
	)
	errs.If(c.MachineWorkers < 0, "%d machine workers: 1 at least", c.MachineWorkers)
	errs.If(c.Bootstrap && len(c.InitialCluster) > 0, "give either bootstrap or an initial cluster, not both")
	errs.If(
		len(c.Join) > 0 && (c.Bootstrap || len(c.InitialCluster) > 0) && c.StartEmpty == "",
		"a node either joins a cluster or starts a new one, not both",
	)
	errs.If(
		c.CADir != "" && (c.TLS != nil || c.TLSDir != "" || c.JoinToken != ""),
		"with CADir the node issues its own certificate: leave out TLS, TLSDir and JoinToken",
	)
	for name, k := range c.Kinds {
		errs.If(name == "" || (k.New == nil && c.OpenKind == nil), "kind %q of state machines: it needs a name and New",
			name)
	}
	for name, version := range c.KindVersions {
		errs.If(!slices.Contains(c.ownKinds(), name), "KindVersions has %q, which is none of the program's Kinds", name)
		errs.If(version > c.MachineVersion, "kind %q needs machine version %d, but MachineVersion is %d",
			name, version, c.MachineVersion)
	}

	_, hasKind := c.Kinds[catalog.KeyspaceKind]
	errs.If(c.Keyspaces && !hasKind, "keyspaces need the kind %q of state machines", catalog.KeyspaceKind)
	for _, name := range c.LeaveClosed {
		err = catalog.CheckKeyspaceName(name)
		errs.If(err != nil, "keyspace to leave closed: %v", err)
	}

	errs = append(errs, bootstrap.CheckNodes(c.InitialCluster)...)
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

// withDefaults returns c with its defaults filled in. A caller that checks c against the values
// stored in the data directory must do so first. Otherwise a default could be taken for a setting
// that contradicts them.
func (c Config) withDefaults() Config {
	c.Cluster = cmp.Or(c.Cluster, defaultCluster)
	c.Listen = cmp.Or(c.Listen, defaultListen)
	c.Groups = cmp.Or(c.Groups, defaultGroups)
	c.Replication = cmp.Or(c.Replication, defaultReplication)
	c.Heartbeat = cmp.Or(c.Heartbeat, defaultHeartbeat)
	c.ElectionTimeout = cmp.Or(c.ElectionTimeout, defaultElection)
	c.FoundingWait = cmp.Or(c.FoundingWait, c.defaultFoundingWait())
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

// preferringJoin drops the settings that found a cluster if c also has Join, which is valid beside
// StartEmpty. The node keeps the address that it has in InitialCluster.
func (c Config) preferringJoin() Config {
	if len(c.Join) > 0 {
		c.Advertise = cmp.Or(c.Advertise, c.InitialCluster[c.NodeID])
		c.InitialCluster, c.Bootstrap = nil, false
	}
	return c
}

// detach makes c independent of its caller. Paths become absolute, and maps and slices are copied.
// Logger, HandshakeFailed and ClientConn are wrapped, so that a panic in them does not end the
// process.
func (c *Config) detach() error {
	c.InitialCluster = maps.Clone(c.InitialCluster)
	c.Kinds = maps.Clone(c.Kinds)
	c.KindVersions = maps.Clone(c.KindVersions)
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
	// The logger drops the result, so the guard need not try the methods of the handler's error.
	return guarded(nil, func() error { return h.Handler.Handle(ctx, r) })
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

// electionTicks returns the election timeout as a number of heartbeat intervals (ticks).
func (c *Config) electionTicks() int { return int(c.ElectionTimeout / c.Heartbeat) }
