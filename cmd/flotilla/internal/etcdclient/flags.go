package etcdclient

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"flotilla/catalog"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/util/clientping"
	"flotilla/server/etcd"
)

// StandardPort is the port to which etcdctl connects by default.
const StandardPort = 2379

// StreamTimeoutHelp is the help of --timeout for the commands that run until they are stopped.
const StreamTimeoutHelp = "how long to try to connect, a `DURATION`; after that, the command reconnects whenever it loses its node"

// Flags returns more, followed by the flags that all commands have that talk to a keyspace.
// timeoutHelp is the help text of --timeout.
func Flags(timeoutHelp string, more ...cli.Flag) []cli.Flag {
	more = append(
		more,
		cmdline.Text("keyspace", "", "`NAME` of the keyspace (default: the certificate's keyspace, else 'default')"),
	)
	return append(
		append(more, EndpointFlags()...),
		cmdline.Text("timeout", "10s", timeoutHelp),
		shell.OutputFlag(),
		cmdline.ConfigFlag(),
	)
}

// EndpointFlags returns the flags that say how to reach the nodes' etcd ports.
func EndpointFlags() []cli.Flag {
	return slices.Concat(portFlags("the ports of a running dev"), []cli.Flag{
		cmdline.Text("endpoints", "",
			"nodes as for other commands, `h:p[,h:p]`; without --etcd-endpoints, their hosts are dialled at --etcd-port, and a URL as it is"),
		cmdline.Text("tls-dir", "", "`DIR` with ca.crt, client.crt, client.key"),
	})
}

// PortFlags returns the flags that WithUndo reads, besides connect.Flags.
func PortFlags() []cli.Flag {
	return portFlags("without --etcd-port, the cluster is asked")
}

// portFlags returns the flags about etcd ports. byDefault describes the default of the first.
func portFlags(byDefault string) []cli.Flag {
	return []cli.Flag{
		cmdline.Text("etcd-endpoints", "",
			"etcd ports of nodes, `h:p[,h:p]`, with http:// before one that has no TLS (default: "+byDefault+")"),
		cmdline.Text(
			"etcd-port",
			strconv.Itoa(StandardPort),
			"TCP `PORT` at which the hosts of --endpoints serve etcd's API with TLS",
		),
		cmdline.Text("etcd-ca", "", "`FILE` with the CA of the certificate of a proxy or of --etcd-cert; without it, nodes are asked for their own"),
	}
}

// WithKeyspace runs fn with a client of the keyspace that the settings name. SIGINT and SIGTERM end
// fn's context.
//
// s has the command's settings, whether they come from flags or from elsewhere. It collects the
// errors of invalid values as they are read, and WithKeyspace returns those before it connects.
//
// The keyspace is the one that --keyspace names. Without that setting, it is the keyspace to which
// the client's certificate is restricted (Nodes.OnlyKeyspace), or else the default keyspace.
// WithKeyspace fails if the user seems to mean another keyspace than this rule gives.
func WithKeyspace(
	ctx context.Context,
	sh *shell.Shell,
	s *cmdline.Settings,
	fn func(context.Context, *Client) error,
) error {
	name := s.Text("keyspace")
	if err := catalog.CheckKeyspaceName(name); err != nil && s.Given("keyspace") {
		s.Invalid(s.Find("keyspace"), "%v", err)
	}
	k := newClient(sh, s, name)
	nodes, err := ReadNodes(s)
	if err != nil {
		return err
	}
	return k.run(ctx, sh, s, nodes, fn)
}

// WithUndo is like WithKeyspace, for an undo in the keyspace name of the cluster c. It asks c for
// the etcd ports unless the settings name them, and its calls pass a suspension.
func WithUndo(
	c connect.Connection,
	sh *shell.Shell,
	s *cmdline.Settings,
	name string,
	fn func(context.Context, *Client) error,
) error {
	k := newClient(sh, s, name)
	nodes, err := ReadNodes(s)
	if err != nil {
		return err
	}
	given := len(nodes.ports)
	nodes.askCluster(s, c, name)
	// The ports that were added must not use up the time of the others.
	k.ExtendTimeout(time.Duration(max(len(nodes.ports)-given, 0)) * baseAttemptTimeout)
	k.isUndo, k.unused = true, nodes.unused
	return k.run(c.BaseCtx, sh, s, nodes, fn)
}

func newClient(sh *shell.Shell, s *cmdline.Settings, name string) *Client {
	return &Client{
		Name:    name,
		Mode:    shell.ReadOutput(s, sh),
		timeout: s.Duration("timeout", time.Millisecond, time.Hour),
	}
}

// run gives k the endpoints of nodes, and calls fn.
func (k *Client) run(
	ctx context.Context,
	sh *shell.Shell,
	s *cmdline.Settings,
	nodes *Nodes,
	fn func(context.Context, *Client) error,
) error {
	if err := loadOrRefuseCertificates(s, nodes, k.Name); err != nil {
		return err
	}
	if nodes.Credentials != nil {
		connect.WarnOfExpiry(sh, nodes.Credentials, s.Text("tls-dir"))
	}
	if err := checkHostNamesNoKeyspace(nodes, k.Name); err != nil {
		return err
	}

	k.Name = cmp.Or(k.Name, nodes.OnlyKeyspace, etcd.DefaultKeyspace)
	k.nodes = nodes.Endpoints(
		k.Name,
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: clientping.Interval, Timeout: clientping.Timeout}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)),
	)
	defer k.disconnect()
	ctx, stop := shell.UntilSignal(ctx)
	defer stop()
	return exit.OrInterrupted(ctx, fn(ctx, k))
}

// loadOrRefuseCertificates loads the certificates if some node is reached with TLS. Otherwise it
// refuses a command line that names certificates, because they would be ignored. keyspace is the
// value of --keyspace.
func loadOrRefuseCertificates(s *cmdline.Settings, nodes *Nodes, keyspace string) error {
	dir, caFile := s.Text("tls-dir"), s.Text("etcd-ca")
	if nodes.NeedTLS() {
		return nodes.LoadCertificates(dir, caFile, keyspace)
	}

	// The CA of --etcd-ca would verify nothing. A tenant's certificate in --tls-dir could not
	// select its keyspace, so a write would go to the default keyspace.
	tlsDirSelectsKeyspace := s.Find("tls-dir").Origin == cmdline.FromFlag && keyspace == ""
	if tlsDirSelectsKeyspace || s.Find("etcd-ca").Origin == cmdline.FromFlag {
		// Usagef takes the hint, and returns a function that formats the error.
		return cmdline.Usagef("name nodes with TLS in --etcd-endpoints, or leave out --tls-dir and --etcd-ca")(
			"these nodes are reached without TLS, so the certificates would be ignored")
	}
	return nil
}

// checkHostNamesNoKeyspace fails if only the host of a URL may name the keyspace. With etcdctl,
// shop.etcd.example.com selects the keyspace shop. This command does not select by host, and must
// not use the default keyspace by surprise. keyspace is the value of --keyspace.
func checkHostNamesNoKeyspace(nodes *Nodes, keyspace string) error {
	host := nodes.firstDNSHost()
	if host == "" || keyspace != "" || nodes.OnlyKeyspace != "" {
		return nil
	}
	label, _, _ := strings.Cut(host, ".")
	return cmdline.Usagef("add --keyspace %s, or --keyspace %s if that is the name of a node",
		label, etcd.DefaultKeyspace)(
		"the host %s may name a keyspace, but this command does not select keyspaces by host name", host)
}
