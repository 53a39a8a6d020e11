package client

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"

	"flotilla/client/protocol"
	"flotilla/internal/format/kvwire"
)

// Types of the protocol that callers need.
type (
	// Revision counts the writes of one group. A key that does not exist has revision 0.
	Revision = kvwire.Revision
	// Status describes the cluster.
	Status = protocol.Status
	// NodeStatus describes a node.
	NodeStatus = protocol.NodeStatus
	// GroupStatus describes a group.
	GroupStatus = protocol.GroupStatus
	// TransferStatus describes a snapshot transfer in progress.
	TransferStatus = protocol.TransferStatus
	// Class sorts errors by what to do about them.
	Class = protocol.Class
)

// Config says how to reach a cluster.
type Config struct {
	// Endpoints are addresses, host:port, of one or more nodes. The others are learned.
	Endpoints []string
	// TLS holds the client's certificate and checks the nodes'; required. The application protocol
	// is set by Dial. With GetClientCertificate, which pki.Source.DialNodeAcrossReloads sets, the
	// client moves to a renewed certificate before the old one ends.
	TLS *tls.Config
	// Conn is the socket to use; nil opens one on any port. The client closes it, and so does a
	// Dial that fails.
	Conn net.PacketConn
}

// Validate reports every error of c, joined.
func (c Config) Validate() error {
	var errs []error
	if len(c.Endpoints) == 0 {
		errs = append(errs, errors.New("no endpoints"))
	}
	if len(c.Endpoints) > maxPeers {
		errs = append(errs, fmt.Errorf("%d endpoints, %d at most", len(c.Endpoints), maxPeers))
	}
	for _, e := range c.Endpoints {
		if _, _, err := net.SplitHostPort(e); err != nil {
			errs = append(errs, fmt.Errorf("endpoint %q: %w", e, err))
		}
	}
	if c.TLS == nil {
		errs = append(errs, errors.New("no TLS configuration: flotilla speaks only mutual TLS"))
	}
	return errors.Join(errs...)
}
