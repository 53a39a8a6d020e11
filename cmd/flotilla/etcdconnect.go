package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"

	"flotilla/catalog"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/internal/util/textutil"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
	"flotilla/server/etcd"
)

// keyspaceDomain follows the name of the keyspace in the TLS server name and in :authority. A node chooses the keyspace by the first
// label. The name is never looked up, because the node is dialled by its address.
const keyspaceDomain = ".keyspace.invalid"

// A watch notices within the sum of these that its node has fallen silent. gRPC does not ping more often.
const (
	etcdPingAfter   = 10 * time.Second
	etcdPingTimeout = 5 * time.Second
)

// maxAuthoritiesBytes leaves room for the bundle of a system's public authorities.
const maxAuthoritiesBytes = 4 << 20

// untilBegun is the help of --timeout for the commands that run until they are stopped.
const untilBegun = "how long to try to begin, a `DURATION`; after that it looks for another node whenever it loses one"

// etcdClientFlags are common to the commands that talk to a keyspace. timeout is the help of --timeout.
func etcdClientFlags(timeout string, more ...cli.Flag) []cli.Flag {
	more = append(more, cmdline.Text("keyspace", "", "`NAME` of the keyspace (default: that of the certificate, else default)"))
	return append(append(more, etcdNodeFlags()...), cmdline.Text("timeout", "10s", timeout), outputFlag(), cmdline.ConfigFlag())
}

// etcdNodeFlags say how the etcd ports of the nodes are reached.
func etcdNodeFlags() []cli.Flag {
	return []cli.Flag{
		cmdline.Text("etcd-endpoints", "",
			"etcd ports of nodes, `h:p[,h:p]`, with http:// before one that has no TLS (default: those of a running dev)"),
		cmdline.Text("endpoints", "",
			"nodes as for other commands, `h:p[,h:p]`; without --etcd-endpoints, their hosts are dialled at --etcd-port"),
		cmdline.Text("etcd-port", strconv.Itoa(standardEtcdPort), "TCP `PORT` at which the hosts of --endpoints serve etcd's API with TLS"),
		cmdline.Text("tls-dir", "", "`DIR` with ca.crt, client.crt, client.key"),
		cmdline.Text("etcd-ca", "", "`FILE` with the CA of the certificate that nodes show if they run with --etcd-cert"),
	}
}

// withKeyspace runs fn with a client of the keyspace that the settings name. Faults of the settings found before it are reported
// first. SIGINT and SIGTERM end the context.
func withKeyspace(ctx context.Context, sh *shell, s *cmdline.Settings, fn func(context.Context, *keyspaceClient) error) error {
	k := &keyspaceClient{name: s.Text("keyspace"), mode: readOutput(s, sh), timeout: s.Duration("timeout", time.Millisecond, time.Hour)}
	if err := catalog.CheckKeyspaceName(k.name); err != nil && s.Given("keyspace") {
		s.Fault(s.Find("keyspace"), "%v", err)
	}
	k.nodes = readEtcdNodes(s)
	err := s.Err()
	if err == nil && len(k.nodes) == 0 {
		k.nodes, err = etcdNodesOfDev()
	}
	switch dir, caFile := s.Text("tls-dir"), s.Text("etcd-ca"); {
	case err != nil:
	case slices.ContainsFunc(k.nodes, func(n *etcdNode) bool { return !n.plain }):
		err = k.loadCertificates(dir, caFile)
	case s.Find("tls-dir").Origin == cmdline.FromFlag && k.name == "" || s.Find("etcd-ca").Origin == cmdline.FromFlag:
		// A tenant's certificate would not choose its keyspace, and the write would go to the default one.
		err = cmdline.Usagef("name nodes with TLS in --etcd-endpoints, or leave out --tls-dir and --etcd-ca")(
			"these nodes are reached without TLS, so the certificates would be ignored")
	}
	if err != nil {
		return err
	}
	k.name = cmp.Or(k.name, etcd.DefaultKeyspace)
	defer k.hangUp()
	ctx, stop := untilSignal(ctx)
	defer stop()
	return orInterrupted(ctx, fn(ctx, k))
}

// readEtcdNodes returns the nodes of --etcd-endpoints, or else those of --endpoints.
func readEtcdNodes(s *cmdline.Settings) (nodes []*etcdNode) {
	x := s.Find("etcd-endpoints")
	for _, item := range s.Items(x) {
		addr, plain := strings.CutPrefix(strings.TrimSuffix(item, "/"), "http://")
		addr, secure := strings.CutPrefix(addr, "https://")
		if err := cmdline.CheckAddress(addr); err != nil {
			s.Fault(x, "%v", err)
		}
		nodes = append(nodes, &etcdNode{addr: addr, plain: plain || !secure && s.Text("tls-dir") == "" && isLoopback(addr)})
	}
	// An --endpoints on the command line must not lose against a variable that may describe another cluster.
	if len(nodes) > 0 && (x.Origin == cmdline.FromFlag || s.Find("endpoints").Origin != cmdline.FromFlag) {
		return nodes
	}
	// The port is a guess, and anything may listen there. So these nodes are only ever dialled with TLS, which proves who answers.
	nodes, port := nil, strconv.FormatUint(s.Number("etcd-port", 1, math.MaxUint16), 10)
	for _, endpoint := range s.Addresses("endpoints") {
		host, _, _ := net.SplitHostPort(endpoint)
		if addr := net.JoinHostPort(host, port); !slices.ContainsFunc(nodes, func(n *etcdNode) bool { return n.addr == addr }) {
			nodes = append(nodes, &etcdNode{addr: addr})
		}
	}
	return nodes
}

// etcdNodesOfDev returns the nodes of the dev that runs in the working directory.
func etcdNodesOfDev() (nodes []*etcdNode, _ error) {
	dev, _, err := readDevFile()
	if err != nil {
		return nil, err
	}
	if len(dev.Etcd) == 0 {
		return nil, cmdline.Usagef("give --etcd-endpoints h:p and --tls-dir DIR, or run this where flotilla dev runs")("no cluster to talk to")
	}
	for _, addr := range dev.Etcd {
		nodes = append(nodes, &etcdNode{addr: addr, plain: true})
	}
	return nodes, nil
}

// loadCertificates reads the client's directory, and the file of --etcd-ca if there is one.
func (k *keyspaceClient) loadCertificates(dir, caFile string) (err error) {
	if dir == "" {
		return cmdline.Usagef("give --tls-dir DIR with ca.crt, client.crt, client.key; for a port without TLS: --etcd-endpoints http://h:p")(
			"no certificate to show")
	}
	if k.credentials, err = pki.LoadClient(dir, ""); err != nil {
		return err
	}
	// A node leads the certificate of a keyspace there under any name, so it would not refuse another --keyspace.
	if own := k.credentials.Rights.Keyspace; own != "" {
		if k.name != "" && k.name != own {
			err := fmt.Errorf("the certificate in %s is for keyspace %s, not for %s", dir, own, k.name)
			return &exitError{exitAuth, "forbidden", err, "leave --keyspace away, or use another --tls-dir"}
		}
		k.name = own
	}
	if caFile == "" {
		return nil
	}
	pem, err := textutil.ReadFile(caFile, maxAuthoritiesBytes)
	if k.etcdCAs = x509.NewCertPool(); err == nil && !k.etcdCAs.AppendCertsFromPEM([]byte(pem)) {
		err = errors.New("it holds no certificate in PEM")
	}
	if err != nil {
		return cmdline.Usagef("check --etcd-ca")("%s: %w", caFile, err)
	}
	return nil
}

// etcdNode is the etcd port of one node.
type etcdNode struct {
	addr  string
	plain bool // without TLS
	// conn is nil unless this is the node in use.
	conn *grpc.ClientConn
	// distrust is why the node's certificate was refused at the last handshake. gRPC passes on only the text of that error.
	distrust atomic.Pointer[error]
}

// dial prepares n.conn, which connects at its first call.
func (k *keyspaceClient) dial(n *etcdNode) (err error) {
	security := insecure.NewCredentials()
	if !n.plain {
		security = credentials.NewTLS(k.tlsConfig(n))
	}
	n.distrust.Store(nil)
	n.conn, err = grpc.NewClient("passthrough:///"+n.addr,
		grpc.WithTransportCredentials(security), grpc.WithAuthority(k.name+keyspaceDomain), grpc.WithNoProxy(),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: etcdPingAfter, Timeout: etcdPingTimeout}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	return err
}

// tlsConfig accepts a node of the client's own cluster, as the native protocol does. With --etcd-ca it also accepts a certificate
// of that authority for the host that is dialled.
func (k *keyspaceClient) tlsConfig(n *etcdNode) *tls.Config {
	conf := pki.NewSource(k.credentials).DialNode("h2", wire.NoNode)
	verifyNode := conf.VerifyConnection
	conf.VerifyConnection = func(state tls.ConnectionState) error {
		err := verifyNode(state)
		if chain := state.PeerCertificates; err != nil && k.etcdCAs != nil && len(chain) > 0 {
			options := x509.VerifyOptions{Roots: k.etcdCAs, Intermediates: x509.NewCertPool()}
			options.DNSName, _, _ = net.SplitHostPort(n.addr)
			options.DNSName = cmp.Or(options.DNSName, "localhost") // an empty name would not be checked
			for _, c := range chain[1:] {
				options.Intermediates.AddCert(c)
			}
			_, err = chain[0].Verify(options)
		}
		if err != nil {
			n.distrust.Store(&err)
		}
		return err
	}
	return conf
}
