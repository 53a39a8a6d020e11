package main

import (
	"cmp"
	"fmt"
	"runtime"
	"runtime/debug"

	"github.com/urfave/cli/v2"

	"flotilla/quictransport"
	"flotilla/server"
)

// version is set by the release build: -ldflags "-X main.version=v1.2.3".
var version = ""

func versionCommand(sh *shell) *cli.Command {
	return &cli.Command{
		Name: "version", Usage: "say which build this is and which wire versions it speaks",
		Flags: []cli.Flag{outputFlag()},
		Action: action(sh.printing(func(_ *settings, mode string) error {
			v := versionInfo()
			return sh.show(mode, fmt.Sprintf("flotilla %s (commit %s, %s, wire %d to %d)", v.Version, v.Commit, v.Go, v.WireMin, v.WireMax), v)
		})),
	}
}

// versionInfo returns what the Go tool has stamped on this binary.
func versionInfo() server.Version {
	v := server.Version{Version: version, Commit: "unknown", Go: runtime.Version(), WireMin: int(quictransport.WireMin), WireMax: int(quictransport.WireMax)}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return v
	}
	v.Version = cmp.Or(v.Version, info.Main.Version)
	for _, kv := range info.Settings {
		if kv.Key == "vcs.revision" {
			v.Commit = kv.Value
		}
	}
	return v
}
