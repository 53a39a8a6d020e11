package tenancy

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"

	"flotilla/internal/util/pemfile"
)

// The controller gives each tenant the address of the cluster, and the CAs with which to verify the
// nodes. If the nodes' certificate does not cover that address or is not from those CAs, the
// tenant's clients cannot connect. So the observer, which polls the cluster, tries such a
// connection at each poll (readAddresses). A failure is called a fault. The reconcile of each
// resource then reports the fault in the resource's status (checkAddresses).

// verifyServers checks whether a client that dials address and trusts serverCAs would accept the
// nodes' certificate. It returns why the client would refuse it, or "". One node that passes is
// enough, because clients try again. If no node answers, it returns previous, the result of the
// last check.
//
// The nodes are dialled directly, and address only supplies the host name to verify. That is
// because address may belong to a load balancer which pods cannot reach.
func (o *observer) verifyServers(ctx context.Context, address, serverCAs, previous string) (fault string) {
	host, _, _ := net.SplitHostPort(address)
	dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: handshakeTimeout}, Config: &tls.Config{
		ServerName: host, RootCAs: x509.NewCertPool(), NextProtos: []string{"h2"},
		// Present the controller's own client certificate. Without one, the node would count this
		// connection as a refused client.
		Certificates: []tls.Certificate{o.cfg.Credentials.Current().Certificate},
	}}
	if err := pemfile.AddTo(dialer.Config.RootCAs, []byte(serverCAs)); err != nil {
		return fmt.Sprintf("the nodes' CAs cannot be read: %v", err)
	}
	fault = previous
	for _, endpoint := range o.cfg.EtcdEndpoints {
		conn, err := dialer.DialContext(ctx, "tcp", endpoint)
		if err == nil {
			_ = conn.Close() // the handshake was all that was needed
			return ""
		}
		// Do not quote err. Its text may contain the time, which would change every resource's
		// status at each poll.
		if _, wrongHost := errors.AsType[x509.HostnameError](err); wrongHost {
			fault = fmt.Sprintf("the nodes' certificates do not cover %s: the operator must add it to the chart's certificates.hosts",
				host)
		} else if _, refused := errors.AsType[*tls.CertificateVerificationError](err); refused {
			fault = fmt.Sprintf("the nodes' certificates for %s have expired, or are not from the CAs in the Secret: "+
				"the operator must renew them, or give their CA as the chart's controller.serverCA", host)
		}
	}
	return fault
}

// readAddresses verifies the nodes' certificates for the addresses that tenants get. It stores the
// faults in obs, which has the results of the last poll.
//
// A tenant has a main keyspace, which is reached at the main address. It may have further
// keyspaces, its shards, each with a host name of its own. One wildcard in the certificate covers
// all of those names, so checking the made-up shard "any-shard" is enough.
func (o *observer) readAddresses(ctx context.Context, obs *observation) {
	ctx, cancel := context.WithTimeout(ctx, pollInterval/2)
	defer cancel()
	obs.mainFault = o.verifyServers(ctx, o.cfg.mainAddress(), obs.serverCAs, obs.mainFault)
	obs.shardFault = o.verifyServers(ctx, o.cfg.Release.host("any-shard")+etcdPort, obs.serverCAs, obs.shardFault)
}

// checkAddresses returns an error if the last poll has found a fault at an address that the
// resource uses.
func (p *reconciliation) checkAddresses() error {
	switch {
	case p.observed.mainFault != "":
		return refuse(reasonServerCertificate, "%s", p.observed.mainFault)
	case p.observed.shardFault != "" && len(p.record.active()) > 1:
		// active lists the main keyspace and the shards, so more than one means that the resource
		// has shards.
		return refuse(reasonServerCertificate, "shards need a certificate for %s, but %s",
			p.Release.host("*"), p.observed.shardFault)
	}
	return nil
}
