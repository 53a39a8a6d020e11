package tenancy

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
)

// verifyServers checks the certificate that the nodes show to a client that dials address and has
// the CAs in a tenant's Secret. It returns why that client would refuse it, or "". One node that
// passes is enough, because clients try again. If no node answers, the result is last.
//
// The nodes are dialled directly, because the address may be that of a load balancer which pods
// cannot reach.
func (o *observer) verifyServers(ctx context.Context, address, serverCAs, last string) (fault string) {
	host, _, _ := net.SplitHostPort(address)
	dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: handshakeTimeout}, Config: &tls.Config{
		ServerName: host, RootCAs: x509.NewCertPool(), NextProtos: []string{"h2"},
		// a node would count a stranger as refused
		Certificates: []tls.Certificate{o.cfg.Credentials.Current().Certificate},
	}}
	dialer.Config.RootCAs.AppendCertsFromPEM([]byte(serverCAs))
	fault = last
	for _, endpoint := range o.cfg.EtcdEndpoints {
		conn, err := dialer.DialContext(ctx, "tcp", endpoint)
		if err == nil {
			_ = conn.Close() // the handshake was all that was needed
			return ""
		}
		// The text of the error may have the time, which would change every status at each poll.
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

// readAddresses verifies the nodes for the main address, and for a made-up one of a shard. One
// wildcard covers all shards.
func (o *observer) readAddresses(ctx context.Context, into *observation) {
	ctx, cancel := context.WithTimeout(ctx, pollInterval/2)
	defer cancel()
	into.mainFault = o.verifyServers(ctx, o.cfg.mainAddress(), into.serverCAs, into.mainFault)
	into.shardFault = o.verifyServers(ctx, o.cfg.Release.host("any-shard")+etcdPort, into.serverCAs, into.shardFault)
}

// checkAddresses returns why clients would refuse the nodes at one of the resource's addresses.
func (p *reconciliation) checkAddresses() error {
	switch {
	case p.observed.mainFault != "":
		return refuse(reasonServerCertificate, "%s", p.observed.mainFault)
	case p.observed.shardFault != "" && len(p.record.active()) > 1:
		return refuse(reasonServerCertificate, "shards need a certificate for %s, but %s",
			p.Release.host("*"), p.observed.shardFault)
	}
	return nil
}
