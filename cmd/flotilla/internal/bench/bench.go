package bench

import (
	"context"
	"time"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/shell"

	"github.com/urfave/cli/v2"
)

// Command returns "flotilla bench".
func Command(sh *shell.Shell) *cli.Command {
	kind := func(name, usage string, reads float64) *cli.Command {
		return &cli.Command{
			Name: name, Usage: "put load on kv, " + usage + "; its keys below bench/ stay",
			Flags: connect.Flags(
				cmdline.Text("clients", "16", "`N` concurrent clients"),
				cmdline.Text("value-size", "128", "value size in `BYTES`"),
				cmdline.Text("duration", "10s", "how long to measure, a `DURATION`"),
				cmdline.Text("keys", "1000", "`N` keys to work on"),
				cmdline.Text("groups", "all", "the groups to work on, `ID[,ID]`, or all"),
			),
			Action: cmdline.Action(func(ctx context.Context, s *cmdline.Settings) error {
				b := kvBench{
					sh:       sh,
					name:     name,
					reads:    reads,
					clients:  int(s.Number("clients", 1, 4096)),
					value:    make([]byte, s.Bytes("value-size", 0, 1<<20)),
					duration: s.Duration("duration", time.Millisecond, 24*time.Hour),
					keys:     int(s.Number("keys", 1, 1_000_000)),
					groups:   ReadGroups(s),
				}
				return connect.WithClient(ctx, sh, s, b.run)
			}),
		}
	}
	return &cli.Command{
		Name: "bench", Usage: "measure the speed of keyspaces or of etcd",
		Subcommands: []*cli.Command{
			kind("put", "writes only", 0),
			kind("get", "linearizable reads only", 1),
			kind("mixed", "half writes, half linearizable reads", 0.5),
			benchKeyspacesCommand(sh),
			benchEtcdCommand(sh),
		},
	}
}
