package bench

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"strings"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/etcdclient"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/server/link/source"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

func benchEtcdCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name: "etcd", ArgsUsage: "URLS...",
		Usage: "put load on etcd clusters; the history of its writes stays until you compact; each argument is one etcd, with commas between its members",
		Flags: loadFlags(cmdline.Text("credentials", "",
			"`DIR[,DIR]` with ca.crt and client.crt, client.key or user, password; one for all etcds, or one for each")),
		Action: sh.Action(benchEtcd),
	}
}

// benchEtcd carries out "flotilla bench etcd". Each argument lists the URLs of one etcd cluster's
// members. It becomes one tenant, that is, one target of the load, with an endpoint for each URL.
//
// The run b also reports the servers' CPU time and memory, which b.meter reads from their metrics.
// Unless the flag --metrics gives their URLs, b.findMetrics is set, and the metrics are read from
// each endpoint.
//
// benchEtcd checks the arguments, makes sure that all endpoints answer, and then runs the
// measurement.
func benchEtcd(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	b := newLoadRun(sh, readLoadPlan(s, sh, len(s.Args)), "etcd")
	identities := readIdentities(s)
	b.meter.tls = identities[0].TLS
	for i, arg := range s.Args {
		// There is either one set of credentials for all arguments, or one for each.
		id := identities[i%len(identities)]
		urls, err := source.ParseEndpoints([]string{arg}, id.WantsTLS)
		if err != nil {
			s.Refuse("argument %d: %s", i+1, source.DirectText(err))
			continue
		}

		sh.Warn(id.PasswordWarning(urls))
		b.addEtcd(s, urls, id)
	}

	if err := s.Err(); err != nil {
		return err
	}
	return b.execute(ctx, func(ctx context.Context) error {
		if err := b.forTenants(ctx, "reaching the members", b.reachMembers); err != nil {
			return err
		}
		b.addUnnamedMembers()
		return b.measure(ctx)
	})
}

// addEtcd adds one etcd cluster to the run as a tenant. urls are those of its members, and id has
// the credentials for them. Mistakes are recorded in s.
func (b *loadRun) addEtcd(s *cmdline.Settings, urls []string, id source.Identity) {
	t := &tenant{name: urls[0], metrics: map[*etcdclient.Endpoint]*meteredServer{}}
	for _, url := range urls {
		scheme, addr, _ := strings.Cut(url, "://")
		e := &etcdclient.Endpoint{
			Addr:      addr,
			Authority: cmp.Or(id.ServerName, addr),
			Options:   dialOptions(id.User, id.Password),
		}
		if scheme == "https" {
			e.TLS = id.TLS
		} else if id.WantsTLS {
			s.Refuse("%s has no TLS, so the certificates of --credentials would be ignored", url)
		}
		t.endpoints = append(t.endpoints, e)
		if b.findMetrics {
			t.metrics[e] = b.meter.add(url + "/metrics")
			t.metrics[e].tls = id.TLS
		}
	}
	b.tenants = append(b.tenants, t)
}

// reachMembers checks that all endpoints of t answer. If the metrics are read from the endpoints,
// it also counts the etcd's members.
func (b *loadRun) reachMembers(ctx context.Context, t *tenant) error {
	ignoreNoError := func(error) bool { return false }
	if err := b.checkEndpoints(ctx, t, ignoreNoError); err != nil {
		return err
	}
	if !b.findMetrics {
		return nil
	}
	return b.countMembers(ctx, t)
}

// countMembers asks the etcd how many members it has, and stores the number in t.members.
func (b *loadRun) countMembers(ctx context.Context, t *tenant) error {
	ctx, cancel := context.WithTimeout(ctx, b.Timeout)
	defer cancel()
	return t.endpoints[0].WithConn(func(conn *grpc.ClientConn) error {
		// Ignore the error: a user who may not list the members may still run the benchmark.
		r, _ := pb.NewClusterClient(conn).MemberList(ctx, &pb.MemberListRequest{})
		t.members = len(r.GetMembers())
		return nil
	})
}

// addUnnamedMembers adds to the meter an entry without metrics for each member that no argument
// names. Otherwise the CPU time and memory of one member would be reported as those of the
// whole etcd.
func (b *loadRun) addUnnamedMembers() {
	counted := map[uint64]int{}
	for _, t := range b.tenants {
		counted[t.clusterID] += len(t.endpoints)
	}
	for _, t := range b.tenants {
		for ; counted[t.clusterID] < t.members; counted[t.clusterID]++ {
			b.meter.servers = append(b.meter.servers, &meteredServer{
				name: "another member of " + t.name,
				err:  errors.New("no argument names it"),
			})
		}
	}
}

// readIdentities returns the credentials in each directory of --credentials. If the flag is not
// given, it returns one Identity without credentials.
func readIdentities(s *cmdline.Settings) []source.Identity {
	x, dirs := s.Find("credentials"), s.Paths("credentials")
	if len(dirs) > 1 && len(dirs) != len(s.Args) {
		s.Invalid(x, "give one directory, or as many as there are arguments")
	}
	identities := make([]source.Identity, max(len(dirs), 1))
	identities[0], _ = source.ReadIdentity("") // It reads no file, so it cannot fail.
	for i, dir := range dirs {
		dir, err := filepath.Abs(dir)
		if err == nil {
			identities[i], err = source.ReadIdentity(dir)
		}
		if err != nil {
			s.Invalid(x, "%s", source.DirectText(err))
		}
	}
	return identities
}
