// Package config validates and completes the configuration of a node. Package flotilla documents
// its fields, and converts its own Config to this one, so the compiler keeps the two identical.
package config

import (
	"cmp"
	"errors"
	"log/slog"
	"net"
	"slices"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla/catalog"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/hooks"
	"flotilla/quictransport/framing"
	"flotilla/quictransport/pki"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// Config configures a node.
type Config struct {
	Dir     string
	NodeID  wire.NodeID
	Cluster string

	Listen         string
	Conn           net.PacketConn
	Advertise      string
	HTTPAddr       string
	EtcdAddr       string
	Version        string
	MachineVersion uint32
	Zone           string

	InitialCluster map[wire.NodeID]string
	Bootstrap      bool
	FoundingWait   time.Duration
	Join           []string
	JoinToken      string
	StartEmpty     string
	Groups         int
	Replication    int

	TLS    *pki.Source
	TLSDir string
	CADir  string

	Heartbeat       time.Duration
	ElectionTimeout time.Duration

	SnapshotThreshold int64
	SnapshotChunk     int64
	SnapshotRate      int64
	ScrubInterval     time.Duration
	CheckInterval     time.Duration

	NewMachine        func(wire.GroupID) StateMachine
	OpenMachine       func(wire.GroupID) (StateMachine, error)
	MachineWorkers    int
	NoGoexit          bool
	Vet               func(command []byte) error
	Kinds             map[string]Kind
	DiskKinds         map[string]DiskKind
	KindVersions      map[string]uint32
	OpenKind          func(kind string, id wire.GroupID) (StateMachine, error)
	Keyspaces         hooks.Keyspaces
	LeaveClosed       []string
	ClientConn        func(*quic.Conn)
	RestrictedClients bool
	HandshakeFailed   func(from net.Addr, why error)
	JoinRefused       func(hooks.JoinRefusal)
	Logger            *slog.Logger
}

// Kind is identical to flotilla.Kind.
type Kind = struct {
	New func(wire.GroupID) StateMachine
	Vet func(command []byte) error
}

// DiskKind is identical to flotilla.DiskKind.
type DiskKind = struct {
	Open func(id wire.GroupID, dir string) (DiskMachine, error)
	Vet  func(command []byte) error
}

// DiskMachine is identical to flotilla.DiskMachine.
type DiskMachine = interface {
	multiraft.Snapshotter
	Applied() wire.Index
	Release() error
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
	// DefaultRate is the default SnapshotRate. Snapshots at this rate do not delay heartbeats
	// and votes.
	DefaultRate = 32 << 20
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
	d := c.WithDefaults()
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
	errs = append(errs, c.checkMachines()...)
	errs = append(errs, c.checkVets()...)
	errs.If(c.MachineWorkers < 0, "%d machine workers: at least 1 is required", c.MachineWorkers)
	errs.If(c.Bootstrap && len(c.InitialCluster) > 0, "give either bootstrap or an initial cluster, not both")
	errs.If(
		len(c.Join) > 0 && (c.Bootstrap || len(c.InitialCluster) > 0) && c.StartEmpty == "",
		"a node either joins a cluster or starts a new one, not both",
	)
	errs.If(
		c.CADir != "" && (c.TLS != nil || c.TLSDir != "" || c.JoinToken != ""),
		"with CADir the node issues its own certificate: leave out TLS, TLSDir and JoinToken",
	)
	for name, version := range c.KindVersions {
		errs.If(!slices.Contains(c.OwnKinds(), name), "KindVersions has %q, which is none of the program's Kinds", name)
		errs.If(version > c.MachineVersion, "kind %q needs machine version %d, but MachineVersion is %d",
			name, version, c.MachineVersion)
	}

	_, hasKind := c.Kinds[catalog.KeyspaceKind]
	errs.If(c.Keyspaces != nil && !hasKind, "keyspaces need the kind %q of state machines", catalog.KeyspaceKind)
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

// checkMachines returns an error for each kind that has no constructor, or more than one.
func (c *Config) checkMachines() (errs bootstrap.Faults) {
	_, isDefaultOnDisk := c.DiskKinds[""]
	hasDefault := c.NewMachine != nil || c.OpenMachine != nil
	errs.If(!hasDefault && !isDefaultOnDisk, "no state machines: set NewMachine")
	errs.If(c.NewMachine != nil && c.OpenMachine != nil, "set NewMachine or OpenMachine, not both")
	errs.If(hasDefault && isDefaultOnDisk, `DiskKinds[""] takes the place of NewMachine and OpenMachine: set only one`)
	for name, k := range c.Kinds {
		errs.If(name == "" || (k.New == nil && c.OpenKind == nil), "kind %q of state machines: it needs a name and New",
			name)
	}
	for name, k := range c.DiskKinds {
		_, isInKinds := c.Kinds[name]
		errs.If(isInKinds, "kind %q of state machines is in both Kinds and DiskKinds", name)
		errs.If(k.Open == nil, "kind %q of state machines: it needs Open", name)
	}
	return errs
}

// checkVets refuses a program whose marks of new commands would not be read. Its replicas would
// differ after a rolling upgrade.
func (c *Config) checkVets() (errs bootstrap.Faults) {
	errs.If(c.Vet != nil && c.DiskKinds[""].Vet != nil, `set Vet or DiskKinds[""].Vet, not both`)
	if c.MachineVersion == 0 {
		return errs
	}
	errs.If(
		!c.hasVet() && len(c.KindVersions) == 0,
		"machine version %d needs a Vet that marks its commands with NeedsVersion",
		c.MachineVersion,
	)
	for _, name := range c.OwnKinds() {
		k, _ := c.KindOf(name)
		errs.If(c.Vet != nil && k.Vet == nil,
			"kind %q has no Vet, and Config.Vet guards only the default kind: with a MachineVersion, "+
				"give it one, which may be the same function", name)
	}
	return errs
}

// LogFile returns the size in bytes at which a file of the log is followed by the next one.
func (c *Config) LogFile() int64 {
	return max(minLogFile, thresholdsPerLogFile*min(c.SnapshotThreshold, maxLogFile/thresholdsPerLogFile))
}

// WithDefaults returns c with its defaults filled in. A caller that checks c against the values
// stored in the data directory must do so first. Otherwise a default could be taken for a setting
// that contradicts them.
func (c Config) WithDefaults() Config {
	c.Cluster = cmp.Or(c.Cluster, defaultCluster)
	c.Listen = cmp.Or(c.Listen, defaultListen)
	c.Groups = cmp.Or(c.Groups, defaultGroups)
	c.Replication = cmp.Or(c.Replication, defaultReplication)
	c.Heartbeat = cmp.Or(c.Heartbeat, defaultHeartbeat)
	c.ElectionTimeout = cmp.Or(c.ElectionTimeout, defaultElection)
	c.FoundingWait = cmp.Or(c.FoundingWait, c.defaultFoundingWait())
	c.SnapshotThreshold = cmp.Or(c.SnapshotThreshold, defaultThreshold)
	c.SnapshotChunk = cmp.Or(c.SnapshotChunk, snapshotstream.DefaultChunk)
	c.SnapshotRate = cmp.Or(c.SnapshotRate, DefaultRate)
	c.SnapshotChunk = min(c.SnapshotChunk, max(c.SnapshotRate/chunksPerSecond, snapshotstream.MinChunk))
	c.ScrubInterval = cmp.Or(c.ScrubInterval, defaultScrub)
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c
}

// PreferringJoin drops the settings that found a cluster if c also has Join, which is valid beside
// StartEmpty. The node keeps the address that it has in InitialCluster.
func (c Config) PreferringJoin() Config {
	if len(c.Join) > 0 {
		c.Advertise = cmp.Or(c.Advertise, c.InitialCluster[c.NodeID])
		c.InitialCluster, c.Bootstrap = nil, false
	}
	return c
}

// The members of a cluster notice a dead node within an election timeout, and dial it within
// redialDelay more. The default of Config.FoundingWait is the sum, but at most maxFoundingWait.
const (
	redialDelay     = 1500 * time.Millisecond
	maxFoundingWait = 10 * time.Second
)

// defaultFoundingWait returns the default of c.FoundingWait. c has its other defaults.
func (c *Config) defaultFoundingWait() time.Duration {
	_, port, _ := net.SplitHostPort(c.Listen)
	if port == "0" && c.Conn == nil {
		return -1 // no earlier cluster knows a port that has yet to be chosen
	}
	return min(c.ElectionTimeout+redialDelay, maxFoundingWait)
}

// StateMachine is identical to flotilla.StateMachine.
type StateMachine = interface{ multiraft.StateMachine }
