package quictransport

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"

	"github.com/quic-go/quic-go"

	"flotilla/epoch"
	"flotilla/internal/sys/dnscache"
	"flotilla/quictransport/framing"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// Config holds the settings of a Transport, and the callbacks that connect it to its node.
//
// Three kinds of callers connect to a Transport. A peer is another node of the cluster, a joiner is
// a node that asks to become a member, and a client is a program that uses the cluster. Config has
// the callbacks for joiners, clients and snapshots. Raft messages and forwarded requests go to a
// Handler.
//
// A valid certificate is not enough for a peer to be accepted. Generations, Registration and Starts
// keep out a peer that runs from a wrong or outdated data directory. Level and Machine keep out a
// peer whose program is too old, and Revoked one whose certificate has been revoked.
type Config struct {
	// Cluster is the cluster's id. ClusterName is the cluster's name as it appears in certificates.
	Cluster     wire.ClusterID
	ClusterName string
	// Self is this node's id. Generation identifies its data directory, and Incarnation counts its
	// starts from that directory.
	Self        wire.NodeID
	Incarnation wire.Incarnation
	Generation  wire.Generation
	// Conn is the UDP socket, or a simulated one. The Transport owns it from New on and closes it.
	// On Linux, IP_RECVERR is set on a *net.UDPConn, so that the death of a peer's process is
	// noticed immediately. Only such a socket carries detours.
	Conn net.PacketConn
	// Names caches the addresses of the peers' host names. A Host sets it, so that the addresses
	// survive a restart. If it is nil, the Transport makes its own. The Transport closes it.
	Names *dnscache.Cache
	// TLS holds this node's credentials; each handshake uses the current ones.
	TLS *pki.Source
	// Fence holds the node's epochs. Outgoing frames are stamped with the epochs, and incoming
	// frames are checked against them, so that an outdated sender is refused. It is the node that
	// raises the epochs when it applies a new one.
	Fence *epoch.Holder
	// ClientConn serves one client connection, in its own goroutine. It must return soon after the
	// connection's context ends. If nil, clients are refused.
	ClientConn func(*quic.Conn)
	// RestrictedClients admits clients whose certificates give only limited rights. ClientConn must
	// then enforce those rights, which pki.PeerRights returns.
	RestrictedClients bool
	// HandshakeFailed is called for each incoming handshake that has not finished, from many
	// goroutines. It must not block. May be nil.
	HandshakeFailed func(from net.Addr, why error)
	// PeerDials is called when an incoming handshake asks for the protocol of peers, before
	// anything is known about the caller. It is called from many goroutines, and must not block.
	// May be nil.
	PeerDials func(from net.Addr)
	// Join answers one request to join the cluster, in its own goroutine. A *wire.Error reaches the
	// joiner with its code. It must return soon after ctx ends. If nil, joiners are refused.
	Join func(ctx context.Context, from Joiner, request []byte) ([]byte, error)
	// Snapshot serves one incoming snapshot stream, in its own goroutine. The stream is closed when
	// it returns. It must return soon after ctx ends, which happens when the connection or the
	// transport closes. If nil, snapshots are refused.
	Snapshot func(ctx context.Context, from wire.NodeID, s *Stream)
	// Unread is given each reply whose caller has stopped waiting, in case the peer keeps something
	// for that caller. It must not block. If it returns a function, that runs in its own goroutine,
	// and must return soon after ctx ends. May be nil.
	Unread func(from wire.NodeID, reply []byte) (release func(ctx context.Context))
	// Generations returns the generation that the cluster's catalog has registered for a node, or 0
	// if there is none. A peer with a different generation is refused. It must not block. If nil,
	// generations are not checked.
	Generations func(wire.NodeID) wire.Generation
	// Registration returns the generation that this node's catalog has for a peer, and the index up
	// to which that catalog is applied. Nodes compare these, because a catalog may be outdated: a
	// peer whose catalog is newer can be accepted in spite of Generations. It must not block. If
	// nil, Generations alone decides.
	Registration func(wire.NodeID) wire.Registration
	// Revoked returns an error if the certificate of a peer or a joiner is revoked. Such a node is
	// refused, and loses its connection within Limits.Beacon. It must not block. May be nil.
	Revoked func(*x509.Certificate) error
	// Profile describes the features of this node's program. It is sent to every peer.
	Profile framing.Profile
	// Level returns the upgrade level that a peer's program must know (Profile.Level) for the peer
	// to be accepted. It must not block. May be nil.
	Level func() uint8
	// Machine is like Level, for Profile.Machine.
	Machine func() uint32
	// NoDetours reports whether this node must neither send datagrams around a broken path, nor
	// carry those of others. It must not block. May be nil.
	NoDetours func() bool
	// Starts detects data directories that were reverted to an older copy. If nil, nothing is
	// checked.
	Starts Starts
	// ResetKey is the key for QUIC's stateless resets, with which a restarted process tells peers
	// that their connections to the previous process are dead. It must be secret, and the same at
	// each start of a node: derive it from the node's private key. Zero turns the resets off.
	ResetKey [32]byte
	// Events is called for each Event of the Transport, from many goroutines. It must not block.
	// May be nil.
	Events func(Event)
	// Limits has the timeouts and the size limits. A zero field stands for its default.
	Limits Limits

	// versions replaces the range of wire versions in tests.
	versions framing.Versions
}

// Validate returns an error that lists everything that is wrong with c, or nil if c is valid.
func (c *Config) Validate() error {
	var errs []error
	if c.Cluster == (wire.ClusterID{}) {
		errs = append(errs, errors.New("no cluster id"))
	}
	if err := pki.ValidateCluster(c.ClusterName); err != nil {
		errs = append(errs, err)
	}
	if c.Self == wire.NoNode || c.Self > wire.MaxNodeID {
		errs = append(errs, fmt.Errorf("node id %d: must be 1 to 2^63-1", uint64(c.Self)))
	}
	if c.Incarnation == 0 {
		errs = append(errs, errors.New("no incarnation"))
	}
	if c.Conn == nil {
		errs = append(errs, errors.New("no socket"))
	}

	if c.Fence == nil {
		errs = append(errs, errors.New("no fence"))
	}
	if c.TLS == nil {
		errs = append(errs, errors.New("no certificates"))
	} else if want := pki.NodeName(c.ClusterName, c.Self); c.TLS.Current().Name != want {
		errs = append(errs, fmt.Errorf("certificate of %s, want %s", c.TLS.Current().Name, want))
	}

	if err := c.Limits.validate(); err != nil {
		errs = append(errs, err)
	}
	if len(errs) > 0 {
		return fmt.Errorf("transport configuration: %w", errors.Join(errs...))
	}
	return nil
}

// validate refuses limits that make no sense. Zero fields stand for their defaults.
func (l Limits) validate() error {
	for _, v := range []int{
		l.LaneBytes, l.Forwards, l.ForwardBytes, l.Peers, l.Clients, l.Handshakes, l.UnvalidatedPerSecond,
	} {
		if v < 0 {
			return errors.New("a limit is negative")
		}
	}

	d := l.withDefaults()
	switch {
	case d.Beacon <= 0 || d.Silence < 2*d.Beacon:
		// Beacon is the interval between a node's signs of life, and Silence is how long a peer may
		// send nothing. One lost beacon must not be enough to exceed that time.
		return fmt.Errorf("silence %v must be at least two beacons of %v", d.Silence, d.Beacon)
	case d.BackoffMin <= 0 || d.BackoffMax < d.BackoffMin:
		return fmt.Errorf("back-off from %v to %v", d.BackoffMin, d.BackoffMax)
	case d.Dial <= 0:
		return fmt.Errorf("dial timeout %v", d.Dial)
	}
	return nil
}

// Handler receives what peers send. It is called concurrently. Only HandleForward may block: it
// runs in its own goroutine.
type Handler interface {
	// HandleMessages takes one frame's messages, all from one peer and addressed to this node. msgs
	// is valid during the call; the data of entries is never written again and may be kept.
	HandleMessages(from wire.NodeID, msgs []wire.Message)
	// HandleForward serves one forwarded request, which it may keep. A *wire.Error reaches the
	// caller with its code, any other error as CodeUnknownOutcome. It must return soon after ctx
	// ends, which happens when the caller cancels or times out, or the connection closes.
	HandleForward(ctx context.Context, from wire.NodeID, request []byte) ([]byte, error)
	// HandlePeer receives connection events in order, from one goroutine. The first messages may
	// arrive before PeerUp. There is no event if a connection is replaced by another to the same
	// process.
	HandlePeer(id wire.NodeID, event wire.PeerEvent)
}
