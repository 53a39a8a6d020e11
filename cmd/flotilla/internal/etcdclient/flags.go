package etcdclient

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

	"flotilla/catalog"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/util/textutil"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
	"flotilla/server/etcd"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
)

// KeyspaceDomain follows the name of the keyspace in the TLS server name and in :authority. A node chooses the keyspace by the first
// label. The name is never looked up, because the node is dialled by its address.
const KeyspaceDomain = ".keyspace.invalid"

// A watch notices within the sum of these that its node has fallen silent. gRPC does not ping more often.
const (
	pingInterval = 10 * time.Second
	pingTimeout  = 5 * time.Second
)

// maxCABundleBytes leaves room for the bundle of a system's public authorities.
const maxCABundleBytes = 4 << 20

// StreamTimeoutHelp is the help of --timeout for the commands that run until they are stopped.
const StreamTimeoutHelp = "how long to try to begin, a `DURATION`; after that it looks for another node whenever it loses one"

// Flags are common to the commands that talk to a keyspace. timeout is the help of --timeout.
func Flags(timeout string, more ...cli.Flag) []cli.Flag {
	more = append(more, cmdline.Text("keyspace", "", "`NAME` of the keyspace (default: that of the certificate, else default)"))
	return append(append(more, EndpointFlags()...), cmdline.Text("timeout", "10s", timeout), shell.OutputFlag(), cmdline.ConfigFlag())
}

// EndpointFlags say how the etcd ports of the nodes are reached.
func EndpointFlags() []cli.Flag {
	return []cli.Flag{
		cmdline.Text("etcd-endpoints", "",
			"etcd ports of nodes, `h:p[,h:p]`, with http:// before one that has no TLS (default: those of a running dev)"),
		cmdline.Text("endpoints", "",
			"nodes as for other commands, `h:p[,h:p]`; without --etcd-endpoints, their hosts are dialled at --etcd-port"),
		cmdline.Text("etcd-port", strconv.Itoa(StandardPort), "TCP `PORT` at which the hosts of --endpoints serve etcd's API with TLS"),
		cmdline.Text("tls-dir", "", "`DIR` with ca.crt, client.crt, client.key"),
		cmdline.Text("etcd-ca", "", "`FILE` with the CA of the certificate that nodes show if they run with --etcd-cert"),
	}
}

// WithKeyspace runs fn with a client of the keyspace that the settings name. Faults of the settings found before it are reported
// first. SIGINT and SIGTERM end the context.
func WithKeyspace(ctx context.Context, sh *shell.Shell, s *cmdline.Settings, fn func(context.Context, *Client) error) error {
	k := &Client{Name: s.Text("keyspace"), Mode: shell.ReadOutput(s, sh), timeout: s.Duration("timeout", time.Millisecond, time.Hour)}
	if err := catalog.CheckKeyspaceName(k.Name); err != nil && s.Given("keyspace") {
		s.Fault(s.Find("keyspace"), "%v", err)
	}
	k.Nodes = ReadEndpoints(s)
	err := s.Err()
	if err == nil && len(k.Nodes) == 0 {
		k.Nodes, err = DevEndpoints()
	}
	switch dir, caFile := s.Text("tls-dir"), s.Text("etcd-ca"); {
	case err != nil:
	case slices.ContainsFunc(k.Nodes, func(n *Endpoint) bool { return !n.Plain }):
		err = k.LoadCertificates(dir, caFile)
	case s.Find("tls-dir").Origin == cmdline.FromFlag && k.Name == "" || s.Find("etcd-ca").Origin == cmdline.FromFlag:
		// A tenant's certificate would not choose its keyspace, and the write would go to the default one.
		err = cmdline.Usagef("name nodes with TLS in --etcd-endpoints, or leave out --tls-dir and --etcd-ca")(
			"these nodes are reached without TLS, so the certificates would be ignored")
	}
	if err != nil {
		return err
	}
	k.Name = cmp.Or(k.Name, etcd.DefaultKeyspace)
	defer k.disconnect()
	ctx, stop := shell.UntilSignal(ctx)
	defer stop()
	return exit.OrInterrupted(ctx, fn(ctx, k))
}

// ReadEndpoints returns the nodes of --etcd-endpoints, or else those of --endpoints.
func ReadEndpoints(s *cmdline.Settings) (nodes []*Endpoint) {
	x := s.Find("etcd-endpoints")
	for _, item := range s.Items(x) {
		addr, plain := strings.CutPrefix(strings.TrimSuffix(item, "/"), "http://")
		addr, secure := strings.CutPrefix(addr, "https://")
		if err := cmdline.CheckAddress(addr); err != nil {
			s.Fault(x, "%v", err)
		}
		nodes = append(nodes, &Endpoint{Addr: addr, Plain: plain || !secure && s.Text("tls-dir") == "" && shell.IsLoopback(addr)})
	}
	// An --endpoints on the command line must not lose against a variable that may describe another cluster.
	if len(nodes) > 0 && (x.Origin == cmdline.FromFlag || s.Find("endpoints").Origin != cmdline.FromFlag) {
		return nodes
	}
	// The port is a guess, and anything may listen there. So these nodes are only ever dialled with TLS, which proves who answers.
	nodes, port := nil, strconv.FormatUint(s.Number("etcd-port", 1, math.MaxUint16), 10)
	for _, endpoint := range s.Addresses("endpoints") {
		host, _, _ := net.SplitHostPort(endpoint)
		if addr := net.JoinHostPort(host, port); !slices.ContainsFunc(nodes, func(n *Endpoint) bool { return n.Addr == addr }) {
			nodes = append(nodes, &Endpoint{Addr: addr})
		}
	}
	return nodes
}

// DevEndpoints returns the nodes of the dev that runs in the working directory.
func DevEndpoints() (nodes []*Endpoint, _ error) {
	dev, _, err := connect.ReadDevFile()
	if err != nil {
		return nil, err
	}
	if len(dev.Etcd) == 0 {
		return nil, cmdline.Usagef("give --etcd-endpoints h:p and --tls-dir DIR, or run this where flotilla dev runs")("no cluster to talk to")
	}
	for _, addr := range dev.Etcd {
		nodes = append(nodes, &Endpoint{Addr: addr, Plain: true})
	}
	return nodes, nil
}

// LoadCertificates reads the client's directory, and the file of --etcd-ca if there is one.
func (k *Client) LoadCertificates(dir, caFile string) (err error) {
	if dir == "" {
		return cmdline.Usagef("give --tls-dir DIR with ca.crt, client.crt, client.key; for a port without TLS: --etcd-endpoints http://h:p")(
			"no certificate to show")
	}
	if k.Credentials, err = pki.LoadClient(dir, ""); err != nil {
		return err
	}
	// A node leads the certificate of a keyspace there under any name, so it would not refuse another --keyspace.
	if own := k.Credentials.Rights.Keyspace; own != "" {
		if k.Name != "" && k.Name != own {
			err := fmt.Errorf("the certificate in %s is for keyspace %s, not for %s", dir, own, k.Name)
			return exit.Named(exit.Auth, "forbidden", err, "leave --keyspace away, or use another --tls-dir")
		}
		k.Name = own
	}
	if caFile == "" {
		return nil
	}
	pem, err := textutil.ReadFile(caFile, maxCABundleBytes)
	if k.etcdCAs = x509.NewCertPool(); err == nil && !k.etcdCAs.AppendCertsFromPEM([]byte(pem)) {
		err = errors.New("it holds no certificate in PEM")
	}
	if err != nil {
		return cmdline.Usagef("check --etcd-ca")("%s: %w", caFile, err)
	}
	return nil
}

// Endpoint is the etcd port of one node.
type Endpoint struct {
	Addr  string
	Plain bool // without TLS
	// Conn is nil unless this is the node in use.
	Conn *grpc.ClientConn
	// certErr is why the node's certificate was refused at the last handshake. gRPC passes on only the text of that error.
	certErr atomic.Pointer[error]
}

// dial prepares n.conn, which connects at its first call.
func (k *Client) dial(n *Endpoint) (err error) {
	security := insecure.NewCredentials()
	if !n.Plain {
		security = credentials.NewTLS(k.TLSConfig(n))
	}
	n.certErr.Store(nil)
	n.Conn, err = grpc.NewClient("passthrough:///"+n.Addr,
		grpc.WithTransportCredentials(security), grpc.WithAuthority(k.Name+KeyspaceDomain), grpc.WithNoProxy(),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: pingInterval, Timeout: pingTimeout}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	return err
}

// TLSConfig accepts a node of the client's own cluster, as the native protocol does. With --etcd-ca it also accepts a certificate
// of that authority for the host that is dialled.
func (k *Client) TLSConfig(n *Endpoint) *tls.Config {
	conf := pki.NewSource(k.Credentials).DialNode("h2", wire.NoNode)
	verifyNode := conf.VerifyConnection
	conf.VerifyConnection = func(state tls.ConnectionState) error {
		err := verifyNode(state)
		if chain := state.PeerCertificates; err != nil && k.etcdCAs != nil && len(chain) > 0 {
			options := x509.VerifyOptions{Roots: k.etcdCAs, Intermediates: x509.NewCertPool()}
			options.DNSName, _, _ = net.SplitHostPort(n.Addr)
			options.DNSName = cmp.Or(options.DNSName, "localhost") // an empty name would not be checked
			for _, c := range chain[1:] {
				options.Intermediates.AddCert(c)
			}
			_, err = chain[0].Verify(options)
		}
		if err != nil {
			n.certErr.Store(&err)
		}
		return err
	}
	return conf
}

// StandardPort is where etcdctl looks by default.
const StandardPort = 2379
