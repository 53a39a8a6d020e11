package tenancy

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
)

// verifyServers checks whether a tenant's client would accept the nodes' certificate, if it dialled
// address and trusted serverCAs. It returns why the client would refuse the certificate, or "". One
// node that passes is enough, because clients try again. If no node answers, it returns previous,
// the result of the check before.
//
// The nodes are dialled directly, and address only supplies the host name to verify. It may be the
// address of a load balancer which pods cannot reach.
func (o *observer) verifyServers(ctx context.Context, address, serverCAs, previous string) (fault string) {
	host, _, _ := net.SplitHostPort(address)
	dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: handshakeTimeout}, Config: &tls.Config{
		ServerName: host, RootCAs: x509.NewCertPool(), NextProtos: []string{"h2"},
		// Show the controller's own certificate, or the node would count a refused client.
		Certificates: []tls.Certificate{o.cfg.Credentials.Current().Certificate},
	}}
	dialer.Config.RootCAs.AppendCertsFromPEM([]byte(serverCAs))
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

// readAddresses verifies the nodes' certificates for the addresses that tenants get, and stores the
// faults in into.
//
// A tenant has a main keyspace, which is reached at the main address. It may have further
// keyspaces, its shards, each with a host name of its own. One wildcard in the certificate covers
// all of those, so a made-up shard stands for them.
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
		// The resource has shards: active lists its main keyspace, and then those.
		return refuse(reasonServerCertificate, "shards need a certificate for %s, but %s",
			p.Release.host("*"), p.observed.shardFault)
	}
	return nil
}
