package keyspace

import (
	"context"
	"fmt"
	"strings"

	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
)

// fetchSnippets asks the cluster for examples of how clients connect to a keyspace. It returns nil
// if the node does not answer, because the command already has its result.
func fetchSnippets(c connect.Connection, q ops.ConnectRequest) []ops.Snippet {
	ctx, cancel := context.WithTimeout(c.BaseCtx, min(c.Timeout, connect.CostTimeout))
	defer cancel()
	lines, _ := ops.HowToConnect.Call(ctx, c, q)
	return lines.Snippets
}

// printHowToConnect prints the examples for a keyspace that was just created. It writes to stderr,
// because scripts read the result on stdout.
func printHowToConnect(sh *shell.Shell, c connect.Connection, name string) {
	if c.Mode == "json" {
		return
	}
	text := connectSection(name, fetchSnippets(c, ops.ConnectRequest{Keyspace: name, New: true}))
	if text != "" {
		fmt.Fprintf(sh.Err, "\n%s\n", text)
	}
}

// connectSection formats the snippets, or returns "" if there are none.
func connectSection(name string, snippets []ops.Snippet) string {
	if len(snippets) == 0 {
		return ""
	}
	lines := []string{"Connect to keyspace " + name + ":"}
	for _, s := range snippets {
		lines = append(lines, strings.TrimSpace("# "+s.Title+". "+s.Note))
		for line := range strings.SplitSeq(s.Text, "\n") {
			if line != "" {
				lines = append(lines, "  "+line)
			}
		}
	}
	return strings.Join(lines, "\n")
}
