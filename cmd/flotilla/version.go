package main

import (
	"cmp"
	"fmt"
	"runtime"
	"runtime/debug"

	"github.com/urfave/cli/v2"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/quictransport"
	"flotilla/server"
)

// release is the name of this version of flotilla. scripts/package.sh reads it from this line.
const release = "0.4"

// version is what the program reports. A release build overrides it: -ldflags "-X main.version=v1.2.3".
var version = release

func versionCommand(sh *shell) *cli.Command {
	return &cli.Command{
		Name: "version", Usage: "say which build this is and which wire versions it speaks",
		Flags: []cli.Flag{outputFlag()},
		Action: cmdline.Action(sh.printing(func(_ *cmdline.Settings, mode string) error {
			v := versionInfo()
			return sh.show(mode, fmt.Sprintf("flotilla %s (commit %s, %s, wire %d to %d)", v.Version, v.Commit, v.Go, v.WireMin, v.WireMax), v)
		})),
	}
}

// versionInfo returns the version, with the commit if the Go tool has stamped one on this binary.
func versionInfo() server.Version {
	v := server.Version{
		Version: cmp.Or(version, release), Commit: "unknown", Go: runtime.Version(),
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
