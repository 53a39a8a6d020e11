package bench

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/etcdclient"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func benchKeyspacesCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name:      "keyspaces",
		ArgsUsage: "[NAME...]",
		Usage:     "put load on temporary or named keyspaces; in named ones, the history of its writes stays until you compact",
		Flags: loadFlags(slices.Concat([]cli.Flag{
			cmdline.Text("count", "1", "`N` temporary keyspaces, each a tenant"),
			cmdline.Text("quota", "", "the most that a temporary keyspace may hold, a `SIZE` like 8GiB (default: 2GiB)"),
		}, etcdclient.EndpointFlags(), []cli.Flag{
			cmdline.Toggle("http-tls", "the nodes serve their metrics over HTTPS"),
			cmdline.Text("http-token-file", "", "`FILE` with the bearer token for the nodes' metrics"),
		})...),
		Action: sh.Action(benchKeyspaces),
	}
}

// benchKeyspaces implements "flotilla bench keyspaces". It runs the load against the named
// keyspaces. Without names, it creates temporary keyspaces and deletes them afterwards.
//
// Each keyspace is one tenant of the run. The run uses up to three ports of the nodes:
//   - The load goes to the port for etcd's clients (--etcd-endpoints).
//   - Keyspaces are created and deleted, and the nodes are listed, at flotilla's own port
//     (--endpoints).
//   - The servers' CPU time and memory are read from the metrics at the HTTP port. Unless the user
//     names those ports with --metrics, findNodes looks them up.
func benchKeyspaces(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	names := shell.ReadKeyspaceNames(s, len(s.Args))
	count := int(s.Number("count", 1, 16_000))
	quota := shell.ReadQuota(s)
	if len(names) > 0 {
		count = len(names)
		if s.Given("count") || s.Given("quota") {
			s.Refuse("--count and --quota are for temporary keyspaces: leave out either them or the names")
		}
	}

	b := newLoadRun(sh, readLoadPlan(s, sh, count), "keyspace")
	b.temporary = len(names) == 0
	if b.temporary {
		for i := range count {
			names = append(names, "bench-"+b.runID+"-"+strconv.Itoa(i+1))
		}
	}

	scheme := "http"
	if s.On("http-tls") {
		scheme = "https"
	}
	if err := b.addKeyspaces(s, names); err != nil {
		return err
	}

	return b.execute(ctx, func(ctx context.Context) error {
		// Try the endpoints, and accept NotFound for a temporary keyspace. It does not exist yet,
		// but that answer still shows that the port and the certificate are right.
		err := b.checkEndpoints(ctx, b.tenants[0], func(err error) bool {
			return b.temporary && status.Code(err) == codes.NotFound
		})
		if err != nil {
			return err
		}
		if b.findMetrics {
			b.findNodes(ctx, s, scheme)
		}
		if !b.temporary {
			return b.measure(ctx)
		}

		return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
			defer b.cleanUp(ctx, "deleting keyspaces", func(ctx context.Context, t *tenant) error {
				return b.deleteKeyspace(ctx, c, t)
			})
			if err := b.createKeyspaces(ctx, c, quota); err != nil {
				return err
			}
			return b.measure(ctx)
		})
	})
}

// addKeyspaces adds a tenant to the run for each name. It takes the endpoints and the certificates
// from the same flags as "flotilla etcd".
func (b *loadRun) addKeyspaces(s *cmdline.Settings, names []string) error {
	nodes, err := etcdclient.ReadNodes(s)
	if err == nil && (s.Given("tls-dir") || nodes.NeedTLS()) {
		err = nodes.LoadCertificates(s.Text("tls-dir"), s.Text("etcd-ca"), "")
	}
	if err == nil {
		b.meter.token, err = shell.ReadHTTPToken(s.Text("http-token-file"))
	}
	if err != nil {
		return err
	}

	// A certificate that is valid for only one keyspace always reaches that keyspace, whatever name
	// is dialled. So refuse to use it for any other name. Otherwise the load for a temporary
	// keyspace would hit a real one.
	if own := nodes.OnlyKeyspace; own != "" && !slices.Equal(names, []string{own}) {
		err := fmt.Errorf("the certificate in %s is only for keyspace %s", s.Text("tls-dir"), own)
		return exit.Named(
			exit.Auth,
			"forbidden",
			err,
			"use an administrator's, or load that keyspace: flotilla bench keyspaces "+own,
		)
	}
	if nodes.Credentials != nil {
		b.meter.tls = pki.NewSource(nodes.Credentials).DialNode("http/1.1", wire.NoNode)
	}

	for _, name := range names {
		b.tenants = append(b.tenants, &tenant{name: name, endpoints: nodes.Endpoints(name, dialOptions("", "")...)})
	}
	return nil
}

// findNodes asks the cluster for the HTTP ports of its nodes, and adds them to b.meter. If that
// fails, it only adds a note to the report, because the load can run without the metrics.
func (b *loadRun) findNodes(ctx context.Context, s *cmdline.Settings, scheme string) {
	// Without --endpoints, the client would connect to a "flotilla dev" that runs in this
	// directory. That may be another cluster than the one at --etcd-endpoints.
	if s.Given("etcd-endpoints") && !s.Given("endpoints") {
		b.addNote("for the servers' CPU time and memory, give --endpoints or --metrics")
		return
	}

	err := connect.WithClient(ctx, b.sh, s, func(ctx context.Context, c connect.Connection) error {
		st, err := c.Survey(ctx)
		dev, _, _ := connect.ReadDevFile() // Without a valid file, no dev cluster is running.
		for _, n := range st.Nodes {
			if slices.Contains(dev.HTTP, n.HTTP) && len(b.meter.servers) > 0 {
				continue // The nodes of a dev cluster share one process, so count it once.
			}
			if n.HTTP != "" {
				b.meter.add(scheme + "://" + n.HTTP + "/metrics")
			} else if n.Reached || n.Replicas > 0 {
				// The node is in use, but has no known HTTP port. List it with an error, so that
				// the report prints no total that would leave this node out.
				b.meter.servers = append(b.meter.servers, &meteredServer{
					name: fmt.Sprint("node ", n.ID),
					err:  errors.New("its --http is unreachable"),
				})
			}
		}
		return err
	})
	if err != nil {
		b.addNote("for the servers' CPU time and memory, give --metrics: %v", err)
	}
}

func (b *loadRun) createKeyspaces(ctx context.Context, c connect.Connection, quota int64) error {
	return b.forTenants(ctx, "creating keyspaces", func(ctx context.Context, t *tenant) error {
		// Do not let a signal such as Ctrl-C cancel this request. An interrupted creation could
		// still take effect, after the cleanup has tried to delete the keyspace.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), b.Timeout)
		defer cancel()
		_, err := c.CreateKeyspace(ctx, t.name)
		t.needsCleanup = err == nil || errors.Is(err, client.ErrOutcomeUnknown)
		if err == nil && quota != 0 {
			err = c.SetKeyspaceQuota(ctx, t.name, quota)
		}
		return err
	})
}

func (b *loadRun) deleteKeyspace(ctx context.Context, c connect.Connection, t *tenant) error {
	ctx, cancel := context.WithTimeout(ctx, max(b.Timeout, cleanUpTimeout))
	defer cancel()
	if err := c.DeleteKeyspace(ctx, t.name); err != nil && !errors.Is(err, client.ErrNotFound) {
		return err
	}
	// The benchmark's names would displace the reservations of real tenants. A failure leaves one
	// name reserved, which harms nobody.
	_ = c.ReuseKeyspaceName(ctx, t.name, client.ReuseOptions{KeepCertificates: true})
	return nil
}
