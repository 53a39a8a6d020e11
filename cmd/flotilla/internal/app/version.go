package app

import (
	"cmp"
	"fmt"
	"runtime"
	"runtime/debug"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/quictransport"
	"flotilla/server"

	"github.com/urfave/cli/v2"
)

// Release is the name of this version of flotilla. scripts/package.sh reads it from this line.
const Release = "0.11"

func versionCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name: "version", Usage: "print the version, the commit and the protocol versions",
		Flags: []cli.Flag{shell.OutputFlag()},
		Action: cmdline.Action(sh.Printing(func(sh *shell.Shell, _ *cmdline.Settings, mode string) error {
			v := sh.Version
			return sh.Show(
				mode,
				fmt.Sprintf("flotilla %s (commit %s, %s, wire %d to %d)",
					v.Version, v.Commit, v.Go, v.WireMin, v.WireMax),
				v,
			)
		})),
	}
}

// versionInfo returns the version, with the commit if the Go tool has stamped one on this binary.
func versionInfo(version string) server.Version {
	v := server.Version{
		Version: cmp.Or(version, Release), Commit: "unknown", Go: runtime.Version(),
		WireMin: int(quictransport.WireMin), WireMax: int(quictransport.WireMax),
	}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return v
	}
	for _, kv := range info.Settings {
		if kv.Key == "vcs.revision" {
			v.Commit = kv.Value
		}
	}
	return v
}
