package etcdclient

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"math"
	"net"
	"slices"
	"strconv"
	"strings"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/util/pemfile"
	"flotilla/internal/util/textutil"
	"flotilla/quictransport/pki"

	"google.golang.org/grpc"
)

// keyspaceDomain is appended to a keyspace's name, which gives a host name such as
// shop.keyspace.invalid. That is sent as the TLS server name and as :authority, and a node chooses
// the keyspace by its first label. The name is never looked up, because the node is dialled by its
// address.
const keyspaceDomain = ".keyspace.invalid"

// maxCABundleBytes is large enough for the bundle of a system's public CAs.
const maxCABundleBytes = 4 << 20

// Nodes are the etcd ports of a cluster's nodes, and the certificates with which they are reached.
//
// A node has two ports for clients: a UDP port for flotilla's own protocol, and a TCP port for
// etcd's API. The flag --endpoints normally lists the UDP addresses, and --etcd-endpoints the etcd
// ports. But users of etcdctl write URLs of etcd ports in --endpoints, so that is accepted too
// (readPorts). Each setting may come from the command line, an environment variable or a file.
//
// A command calls ReadNodes, then LoadCertificates if NeedTLS says so, and then Endpoints.
type Nodes struct {
	ports []port
	// unused has the URLs of the advertised ports that only the user may choose.
	unused []string
	// source can read Credentials again, after a renewal.
	source *pki.Source
	// Credentials is nil until LoadCertificates is called. If the credentials are valid for only
	// one keyspace, OnlyKeyspace is its name.
	Credentials  *pki.Credentials
	OnlyKeyspace string
	etcdCAs      *x509.CertPool // nil without --etcd-ca
}

// port is the etcd port of one node.
type port struct {
	addr  string
	plain bool // without TLS
	// etcdctlStyle is set if the port was given as a URL in --endpoints, as etcdctl takes it.
	etcdctlStyle bool
	// isGuess is set if only the host is known to be that of a node.
	isGuess bool
}

func (p port) host() string {
	host, _, _ := net.SplitHostPort(p.addr)
	return host
}

// ReadNodes returns the nodes that the flags of EndpointFlags name. If they name none, it takes the
// nodes of a running "flotilla dev". It fails if s has recorded any invalid setting, including one
// from before this call.
func ReadNodes(s *cmdline.Settings) (*Nodes, error) {
	ports := readPorts(s)
	err := s.Err()
	if err == nil && len(ports) == 0 {
		ports, err = devPorts()
	}
	return &Nodes{ports: ports}, err
}

// NeedTLS reports whether any of the nodes is reached with TLS. If so, LoadCertificates must
// precede Endpoints.
func (n *Nodes) NeedTLS() bool {
	return slices.ContainsFunc(n.ports, func(p port) bool { return !p.plain })
}

// Endpoints returns the endpoint of a keyspace at each node.
func (n *Nodes) Endpoints(keyspace string, options ...grpc.DialOption) (all []*Endpoint) {
	for _, p := range n.ports {
		e := &Endpoint{Addr: p.addr, Authority: keyspace + keyspaceDomain, Options: options, isGuess: p.isGuess}
		if !p.plain {
			e.TLS = n.tlsConfig(e)
		}
		all = append(all, e)
	}
	return all
}

// hasURLs reports whether --endpoints holds URLs, as for etcdctl. A node's UDP address is written
// without a scheme, so URLs must be etcd ports.
func hasURLs(s *cmdline.Settings) bool { return strings.Contains(s.Text("endpoints"), "://") }

// firstDNSHost returns the first host among the URLs in --endpoints that is a name, and neither an
// IP address nor localhost. It returns "" if there is none. With etcdctl, the first label of such a
// name may select a keyspace.
func (n *Nodes) firstDNSHost() string {
	for _, p := range n.ports {
		host := p.host()
		if p.etcdctlStyle && host != "localhost" && net.ParseIP(host) == nil {
			return host
		}
	}
	return ""
}

// readPorts returns the etcd ports that the settings name. There are three sources, in this order:
//   - --etcd-endpoints;
//   - --endpoints, if it holds URLs;
//   - the hosts of --endpoints, at --etcd-port.
//
// A setting on the command line wins over one from the environment or a file.
func readPorts(s *cmdline.Settings) []port {
	endpoints := s.Find("endpoints")
	source := s.Find("etcd-endpoints")
	if hasURLs(s) && (!s.Given("etcd-endpoints") || overrides(endpoints, source)) {
		source = endpoints
	}
	listed := readListedPorts(s, source)
	if len(listed) > 0 && !overrides(endpoints, source) {
		return listed
	}
	return guessPorts(s)
}

// overrides reports whether the setting a is on the command line, and b is not. A variable or a
// file that sets b may then describe another cluster.
func overrides(a, b cmdline.Setting) bool {
	return a.Origin == cmdline.FromFlag && b.Origin != cmdline.FromFlag
}

// readListedPorts returns the etcd ports that the setting source lists, as addresses or URLs.
func readListedPorts(s *cmdline.Settings, source cmdline.Setting) (ports []port) {
	for _, item := range s.Items(source) {
		addr, plain := strings.CutPrefix(strings.TrimSuffix(item, "/"), "http://")
		addr, secure := strings.CutPrefix(addr, "https://")
		if err := cmdline.CheckAddress(addr); err != nil {
			s.Invalid(source, "%v", err)
		}
		// An address without a scheme uses TLS, unless it is local and there is no certificate.
		plainByDefault := !secure && s.Text("tls-dir") == "" && shell.IsLoopback(addr)
		ports = append(ports, port{
			addr:         addr,
			plain:        plain || plainByDefault,
			etcdctlStyle: source.Name == "endpoints",
		})
	}
	return ports
}

// guessPorts returns the hosts of --endpoints, at --etcd-port. The port number is a guess, and
// anything may listen there, so these ports are only dialled with TLS, which proves who answers.
func guessPorts(s *cmdline.Settings) (ports []port) {
	etcdPort := strconv.FormatUint(s.Number("etcd-port", 1, math.MaxUint16), 10)
	for _, endpoint := range s.Addresses("endpoints") {
		host, _, _ := net.SplitHostPort(endpoint)
		ports = append(ports, port{addr: net.JoinHostPort(host, etcdPort), isGuess: true})
	}
	return withoutRepeats(ports)
}

// devPorts returns the etcd ports of the "flotilla dev" that runs in the working directory.
func devPorts() (ports []port, _ error) {
	dev, _, err := connect.ReadDevFile()
	if err != nil {
		return nil, err
	}
	if len(dev.Etcd) == 0 {
		// Usagef takes the hint, and returns a function that formats the error.
		return nil, cmdline.Usagef("give --etcd-endpoints h:p and --tls-dir DIR, or run this where flotilla dev runs")("no cluster to talk to")
	}
	for _, addr := range dev.Etcd {
		ports = append(ports, port{addr: addr, plain: true})
	}
	return ports, nil
}

// LoadCertificates reads the client's certificate, key and CA from dir. It also reads caFile, the
// value of --etcd-ca, unless that is empty. keyspace is the one that the user has named, or empty.
func (n *Nodes) LoadCertificates(dir, caFile, keyspace string) (err error) {
	if dir == "" {
		return cmdline.Usagef("give --tls-dir DIR with ca.crt, client.crt, client.key; for a port without TLS: --etcd-endpoints http://%s",
			n.ports[0].addr)(
			"no certificate to show")
	}

	n.source, err = pki.OpenClient(dir, "")
	if err != nil {
		return err
	}
	n.Credentials = n.source.Current()

	// Refuse here if --keyspace differs from the keyspace of the certificate. The node would refuse
	// only if that keyspace exists. It takes any other name for that of a load balancer.
	if own := n.Credentials.Rights.Keyspace; own != "" {
		if keyspace != "" && keyspace != own {
			err := fmt.Errorf("the certificate in %s is for keyspace %s, not for %s", dir, own, keyspace)
			return exit.Named(exit.Auth, "forbidden", err, "leave out --keyspace, or use another --tls-dir")
		}
		n.OnlyKeyspace = own
	}
	if caFile == "" {
		return nil
	}

	pem, err := textutil.ReadFile(caFile, maxCABundleBytes)
	n.etcdCAs = x509.NewCertPool()
	if err == nil {
		err = pemfile.AddTo(n.etcdCAs, []byte(pem))
	}
	if err != nil {
		return cmdline.Usagef("check --etcd-ca")("%s: %w", caFile, err)
	}
	return nil
}

// tlsConfig returns the TLS configuration for e. It accepts the certificate of any node of the
// client's own cluster, as flotilla's own protocol does. With --etcd-ca it also accepts a
// certificate from one of those CAs for the host that is dialled.
func (n *Nodes) tlsConfig(e *Endpoint) *tls.Config {
	// "h2" asks for HTTP/2.
	conf := connect.FollowRenewals(n.source, "h2")
	// A client with --etcd-ca may have the credentials of another cluster, and then needs to be
	// shown the certificate of --etcd-cert.
	if n.etcdCAs == nil {
		conf.NextProtos = append(conf.NextProtos, ops.WantsNodeCertificate)
	}
	verifyNode := conf.VerifyConnection
	conf.VerifyConnection = func(state tls.ConnectionState) error {
		err := verifyNode(state)
		// If the certificate is not that of a node of this cluster, try the CAs of --etcd-ca.
		if chain := state.PeerCertificates; err != nil && n.etcdCAs != nil && len(chain) > 0 {
			options := x509.VerifyOptions{Roots: n.etcdCAs, Intermediates: x509.NewCertPool()}
			options.DNSName, _, _ = net.SplitHostPort(e.Addr)
			// An empty name would skip the check of the host.
			options.DNSName = cmp.Or(options.DNSName, "localhost")
			for _, c := range chain[1:] {
				options.Intermediates.AddCert(c)
			}
			_, err = chain[0].Verify(options)
		}
		if err != nil {
			// Keep the error for Client, because gRPC passes on only its text.
			e.certErr.Store(&err)
		}
		return err
	}
	return conf
}
