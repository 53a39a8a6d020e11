package flotilla

import (
	"log/slog"
	"net"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla/internal/host/config"
	"flotilla/internal/host/hooks"
	"flotilla/quictransport/pki"
	"flotilla/raft/multiraft"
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
	// return an error. Exactly one of them, or else DiskKinds[""], is required. It is called for
	// each group, and must return a separate machine for each, unless the machine implements
	// Shared. Calls for different groups may run at the same time.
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
	// Vet, if set, validates each command of a group of the default kind before it is proposed; an
	// error or a panic refuses the command. Set it if Apply fails on malformed commands: once in
	// the log, such a command takes the group out of service on every node. Any goroutine may call
	// it. It must neither block nor change the command, but may keep it. For a command of a newer
	// version, see NeedsVersion.
	//
	// It never sees the commands of a named kind, which has a Vet of its own. So if Vet and
	// MachineVersion are set, every named kind in Kinds and DiskKinds must have one. It may be the
	// same function.
	Vet func(command []byte) error
	// Kinds holds further kinds of state machines, by name, for groups created by
	// Admin.CreateGroup. All nodes must have the same kinds.
	Kinds map[string]Kind
	// DiskKinds is like Kinds, for machines that keep their state in a directory which the node
	// owns. The name "" stands for the default kind, in place of NewMachine. No name may be in both
	// Kinds and DiskKinds.
	//
	// A kind may move between the two, if its snapshots keep their format. Its new machines begin
	// empty, and get their state from the node's snapshot and log, or else from a peer. So restart
	// one node at a time, and wait until its replicas serve. The earlier files are left as they
	// are: remove your own yourself, and the node erases its directory when the replica leaves.
	DiskKinds map[string]DiskKind
	// KindVersions has, for each named kind that an upgrade has added, the MachineVersion that
	// came with it. The cluster gets no group of that kind before it has reached that version. For
	// a kind that is not listed, a node goes by the programs that it remembers having run, and a
	// new node remembers none.
	KindVersions map[string]uint32
	// OpenKind creates the machines of the Kinds that have no New. It is for constructors that can
	// fail, like OpenMachine.
	OpenKind func(kind string, id GroupID) (StateMachine, error)
	// Keyspaces connects the node to its keyspaces, which are groups that speak etcd's API. Only
	// Open of package server/keyspaces sets it.
	Keyspaces hooks.Keyspaces
	// LeaveClosed names keyspaces that this node does not open. It is an emergency measure for a
	// keyspace that triggers a bug which ends the process, although the node catches panics. The
	// replicas of these keyspaces on this node are out of service and keep their files, and the
	// etcd port refuses their clients. The keyspaces can still be deleted.
	LeaveClosed []string
	// ClientConn is called, in a new goroutine, to serve each connection that speaks the client
	// protocol. If it is nil, such connections are refused.
	ClientConn func(*quic.Conn)
	// RestrictedClients promises that ClientConn enforces pki.PeerRights, as package server does.
	// Without it, a client with a restricted certificate fails in the handshake.
	RestrictedClients bool
	// HandshakeFailed is called for each handshake at Listen that has not finished, for an audit
	// log. Anybody can cause calls, and they are concurrent. It must not block. May be nil.
	HandshakeFailed func(from net.Addr, why error)
	// JoinRefused is called, and waited for, whenever a member gives Open a new reason not to admit
	// this node. It is for flotilla's own packages, and may be nil.
	JoinRefused func(hooks.JoinRefusal)
	// Logger receives the node's events. By default they are discarded, except for two mistakes
	// that lose data, which are then reported to slog.Default: several groups share one machine, or
	// a new machine already has state. For the node's metrics, see package server/metrics.
	Logger *slog.Logger
}

// Kind is a named kind of state machine. Its fields do for the groups of this kind what
// Config.NewMachine and Config.Vet do for those of the default kind. Without a Vet of its own, the
// kind's commands are not validated.
type Kind = struct {
	New func(GroupID) StateMachine
	Vet func(command []byte) error
}

// Validate returns all errors of c, joined. It does not read the data directory; Open reports
// contradictions with that.
func (c Config) Validate() error { return config.Config(c).Validate() }

// KeyspaceDir is the directory below Config.Dir in which the machines of keyspaces keep their
// files. If a node must join its cluster again with an empty data directory, Open sets this
// directory aside together with the logs.
const KeyspaceDir = config.KeyspaceDir

// MaxKeyspaceCommand bounds one command of a keyspace, or of any other group but group 0, in bytes.
const MaxKeyspaceCommand = multiraft.LargestCommand
