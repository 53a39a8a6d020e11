package data

import (
	"context"
	"fmt"
	"math"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/etcdclient"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/util/phrase"
	"flotilla/server/etcd"
)

// etcdPageKeys is how many keys `get --prefix` asks for in one request. A node limits the memory of
// each keyspace. A page of this size stays within that limit at a node with 1 GiB, even if each
// value has the largest size that nodes allow by default.
const etcdPageKeys = 100

// EtcdCommand returns "flotilla etcd". It has a few of etcdctl's commands, so that a keyspace can
// be tried with nothing else installed.
//
// Each subcommand first reads its arguments from the Settings s, and records any mistake in s.
// etcdclient.WithKeyspace returns those mistakes, or else calls a function with a client of the
// keyspace. That client retries at other nodes, and its Mode is the output format.
func EtcdCommand(sh *shell.Shell) *cli.Command {
	const once = "how long to try, a `DURATION`"
	prefix := etcdclient.PrefixFlag()
	return &cli.Command{
		Name:  "etcd",
		Usage: "write, read and watch the keys of a keyspace; for transactions, locks and passwords use etcdctl",
		Subcommands: []*cli.Command{
			{
				Name:      "put",
				ArgsUsage: "KEY VALUE",
				Usage:     "set KEY to VALUE; - reads it from stdin",
				Flags: etcdclient.Flags(once, cmdline.Text(
					"lease", "", "delete the key when the lease with this `ID` ends",
				)),
				Action: sh.Action(etcdPut),
			},
			{
				Name: "get", ArgsUsage: "KEY", Usage: "read KEY; -o raw prints only the value",
				Flags: etcdclient.Flags("how long to try for each page of keys, a `DURATION`",
					prefix, cmdline.Text("rev", "", "read at revision `N` (default: now)")),
				Action: sh.Action(etcdGet),
			},
			{
				Name: "del", ArgsUsage: "KEY", Usage: "delete KEY",
				Flags: etcdclient.Flags(once, prefix, cmdline.Toggle("yes",
					"do not ask before a prefix is deleted; required for an empty prefix without a terminal")),
				Action: sh.Action(etcdDel),
			},
			{
				Name: "watch", ArgsUsage: "KEY", Usage: "print each change of KEY, until Ctrl-C",
				Flags: etcdclient.Flags(etcdclient.StreamTimeoutHelp, prefix, cmdline.Text("rev", "",
					"begin with the changes of revision `N` (default: the next one)")),
				Action: sh.Action(etcdWatch),
			},
			leaseCommand(sh),
		},
	}
}

// readRevision returns the value of --rev, or 0 if it is not given.
func readRevision(s *cmdline.Settings) int64 { return int64(s.Number("rev", 0, math.MaxInt64)) }

func etcdPut(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	request := &pb.PutRequest{Key: etcdclient.ReadKey(s, 0), Value: readValue(s, sh, etcd.MaxRequestBytes)}
	if s.Given("lease") {
		request.Lease = int64(readLeaseID(s, s.Text("lease")))
	}

	return etcdclient.WithKeyspace(ctx, sh, s, func(ctx context.Context, k *etcdclient.Client) error {
		r, err := etcdclient.Write(ctx, k, pb.NewKVClient, pb.KVClient.Put, request)
		if err != nil {
			return err
		}
		revision := r.GetHeader().GetRevision()
		return sh.ShowDone(
			k.Mode,
			fmt.Sprintf("%s: revision %d in keyspace %s", escape.Bytes(request.Key), revision, k.Name),
			struct {
				etcdclient.KeyJSON
				Revision int64  `json:"revision"`
				Keyspace string `json:"keyspace"`
			}{etcdclient.KeyAsJSON(request.Key), revision, k.Name},
		)
	})
}

func etcdGet(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	keys := etcdclient.ReadKeys(s, 0)
	request := &pb.RangeRequest{
		Key:      keys.Key,
		RangeEnd: keys.End,
		Revision: readRevision(s),
		Limit:    etcdPageKeys,
	}
	if keys.End != nil && s.Text("output") == "raw" {
		s.Invalid(s.Find("output"), "raw is for one key, not for --prefix")
	}

	return etcdclient.WithKeyspace(ctx, sh, s, func(ctx context.Context, k *etcdclient.Client) error {
		if keys.End != nil {
			return etcdList(ctx, sh, k, request)
		}
		r, err := etcdclient.Read(ctx, k, pb.NewKVClient, pb.KVClient.Range, request)
		switch {
		case err != nil:
			return err
		case len(r.Kvs) == 0:
			return k.NoSuchKey(keys.Key)
		case k.Mode == "raw":
			_, err = sh.Binary().Write(r.Kvs[0].Value)
			return err
		}
		return sh.Show(k.Mode, escape.Bytes(r.Kvs[0].Value), etcdclient.PairAsJSON(r.Kvs[0]))
	})
}

// etcdList prints a range page by page. All pages are read at the revision of the first, so they
// show one state of the keyspace.
func etcdList(ctx context.Context, sh *shell.Shell, k *etcdclient.Client, request *pb.RangeRequest) error {
	t := shell.NewTable("key", "revision", "lease", "value")
	for {
		page, err := etcdclient.Read(ctx, k, pb.NewKVClient, pb.KVClient.Range, request)
		if err != nil {
			return err
		}

		for _, pair := range page.Kvs {
			if k.Mode != "json" {
				t.Row(
					escape.Bytes(pair.Key),
					pair.ModRevision,
					shell.OrDash(etcdclient.LeaseID(pair.Lease).String()),
					escape.Bytes(pair.Value),
				)
			} else if err := shell.PrintJSON(sh.Out, etcdclient.PairAsJSON(pair)); err != nil {
				return err
			}
		}
		if !page.More || len(page.Kvs) == 0 {
			break
		}

		// Continue after the last key. Appending a zero byte gives the smallest key above it.
		request.Key = append(page.Kvs[len(page.Kvs)-1].Key, 0)
		if request.Revision == 0 {
			request.Revision = page.GetHeader().GetRevision()
		}
	}

	if k.Mode == "json" {
		return nil
	}
	return sh.PrintTable(t)
}

func etcdDel(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	keys, yes := etcdclient.ReadKeys(s, 0), s.On("yes")
	return etcdclient.WithKeyspace(ctx, sh, s, func(ctx context.Context, k *etcdclient.Client) error {
		// loss describes what is deleted. ConfirmAndRun asks the user only if loss lists costs or
		// deletions, or is Strict.
		loss := shell.Loss{Question: "Delete them?", Yes: yes}
		// An empty prefix selects all keys, and often comes from an unset shell variable. So always
		// insist on a confirmation.
		if s.Args[0] == "" {
			loss.Question = "Delete all keys of keyspace " + k.Name + "?"
			loss.Strict = true
		}
		// Count the keys only for a prompt. A script finds the number in the result.
		if keys.End != nil && sh.Interactive && !yes {
			found, err := etcdclient.Read(
				ctx,
				k,
				pb.NewKVClient,
				pb.KVClient.Range,
				&pb.RangeRequest{Key: keys.Key, RangeEnd: keys.End, CountOnly: true},
			)
			if err != nil {
				loss.Costs = connect.UnknownCost(err)
			} else if count := found.GetCount(); count != 0 {
				loss.Deletions = []string{phrase.Plural(count, "key") + " of keyspace " + k.Name}
			}
		}

		var r *pb.DeleteRangeResponse
		err := sh.ConfirmAndRun(ctx, loss, func() (err error) {
			r, err = etcdclient.Write(
				ctx,
				k,
				pb.NewKVClient,
				pb.KVClient.DeleteRange,
				&pb.DeleteRangeRequest{Key: keys.Key, RangeEnd: keys.End},
			)
			return err
		})
		switch {
		case err != nil:
			return err
		case r.Deleted == 0 && keys.End == nil:
			return k.NoSuchKey(keys.Key)
		}

		key, revision := []byte(s.Args[0]), r.GetHeader().GetRevision()
		message := fmt.Sprintf("%s: deleted at revision %d", escape.Bytes(key), revision)
		if keys.End != nil {
			message = fmt.Sprintf("keys that begin with %q: %d deleted at revision %d", key, r.Deleted, revision)
		}

		return sh.ShowDone(k.Mode, message, struct {
			etcdclient.KeyJSON
			Count    int64 `json:"count"`
			Revision int64 `json:"revision"`
		}{etcdclient.KeyAsJSON(key), r.Deleted, revision})
	})
}
