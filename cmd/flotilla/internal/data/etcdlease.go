package data

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/etcdclient"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/textutil"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

// renewalsPerTTL is how often keep-alive renews a lease within its TTL. As with etcd's client, one
// renewal may fail without harm.
const renewalsPerTTL = 3

func leaseCommand(sh *shell.Shell) *cli.Command {
	const once = "how long to try, a `DURATION`"
	return &cli.Command{
		Name: "lease", Usage: "manage leases, which delete their keys when they end",
		Subcommands: []*cli.Command{
			{
				Name:      "grant",
				ArgsUsage: "TTL",
				Usage:     "make a lease that ends after TTL, in seconds or like 5m; -o raw prints only its id",
				Flags:     etcdclient.Flags(once),
				Action:    sh.Action(leaseGrant),
			},
			{
				Name:      "keep-alive",
				ArgsUsage: "ID",
				Usage:     "keep renewing a lease until Ctrl-C",
				Flags:     etcdclient.Flags(etcdclient.StreamTimeoutHelp),
				Action:    sh.Action(leaseKeepAlive),
			},
			{
				Name: "revoke", ArgsUsage: "ID", Usage: "end a lease now, and delete its keys",
				Flags: etcdclient.Flags(once), Action: sh.Action(leaseRevoke),
			},
		},
	}
}

func readLeaseID(s *cmdline.Settings, text string) etcdclient.LeaseID {
	id, err := strconv.ParseInt(text, 16, 64)
	if err != nil || id == 0 {
		s.Refuse("%q is no lease id: want the hexadecimal number that lease grant printed", text)
	}
	return etcdclient.LeaseID(id)
}

// readTTL reads the argument TTL, in seconds.
func readTTL(s *cmdline.Settings) int64 {
	seconds, err := strconv.ParseInt(s.Args[0], 10, 64)
	// If the argument is not a plain number, accept a duration of whole seconds.
	if d, ok := textutil.ParseDuration(s.Args[0]); err != nil && ok && d%time.Second == 0 {
		seconds, err = int64(d/time.Second), nil
	}
	if err != nil || seconds < 1 {
		s.Refuse("%q is not a TTL: give whole seconds from 1, like 30 or 5m", s.Args[0])
	}
	return seconds
}

// leaseJSON is what a command did to a lease.
type leaseJSON struct {
	Lease   string `json:"lease"`
	TTL     int64  `json:"ttl_seconds,omitempty"`
	Revoked bool   `json:"revoked,omitempty"`
}

func leaseGrant(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	request := &pb.LeaseGrantRequest{TTL: readTTL(s)}
	return etcdclient.WithKeyspace(ctx, sh, s, func(ctx context.Context, k *etcdclient.Client) error {
		r, err := etcdclient.Write(ctx, k, pb.NewLeaseClient, pb.LeaseClient.LeaseGrant, request)
		if err != nil {
			return err
		}
		id := etcdclient.LeaseID(r.ID).String()
		if k.Mode == "raw" {
			return sh.ShowDone(k.Mode, id, nil)
		}
		return sh.ShowDone(
			k.Mode,
			fmt.Sprintf("lease %s is granted for %ds", id, r.TTL),
			leaseJSON{Lease: id, TTL: r.TTL},
		)
	})
}

func leaseRevoke(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	id := readLeaseID(s, s.Args[0])
	return etcdclient.WithKeyspace(ctx, sh, s, func(ctx context.Context, k *etcdclient.Client) error {
		_, err := etcdclient.Write(
			ctx,
			k,
			pb.NewLeaseClient,
			pb.LeaseClient.LeaseRevoke,
			&pb.LeaseRevokeRequest{ID: int64(id)},
		)
		if err != nil {
			return err
		}
		return sh.ShowDone(k.Mode, "lease "+id.String()+" is revoked", leaseJSON{Lease: id.String(), Revoked: true})
	})
}

func leaseKeepAlive(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	id := readLeaseID(s, s.Args[0])
	return etcdclient.WithKeyspace(ctx, sh, s, func(ctx context.Context, k *etcdclient.Client) error {
		// Stream calls the function again at another node after a transient failure. begun tells it
		// that a renewal has worked, after which the command's timeout does not apply.
		return k.Stream(ctx, sh, func(ctx context.Context, conn *grpc.ClientConn, _ string, begun func()) error {
			for {
				ttl, err := renewLease(ctx, conn, id, k.AttemptTimeout())
				if err != nil {
					return err
				}
				begun()
				err = sh.Show(
					k.Mode,
					fmt.Sprintf("lease %s is renewed for %ds", id, ttl),
					leaseJSON{Lease: id.String(), TTL: ttl},
				)
				if err != nil {
					return err
				}
				if err := syncutil.Sleep(ctx, time.Duration(ttl)*time.Second/renewalsPerTTL); err != nil {
					return err
				}
			}
		})
	})
}

// renewLease renews a lease once, and returns its TTL in seconds.
func renewLease(ctx context.Context, conn *grpc.ClientConn, id etcdclient.LeaseID, timeout time.Duration) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	stream, err := pb.NewLeaseClient(conn).LeaseKeepAlive(ctx)
	if err != nil {
		return 0, err
	}
	// If the stream has failed, Recv says why.
	_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(id)})
	r, err := stream.Recv()
	// etcd reports a lease that has ended by a TTL of 0, and not by an error.
	if err == nil && r.TTL <= 0 {
		err = rpctypes.ErrGRPCLeaseNotFound
	}
	return r.GetTTL(), err
}
