package main

import (
	"fmt"
	"io"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/server/survey"
)

// keyspacesShown bounds the table of keyspaces in a status on a terminal.
const keyspacesShown = 20

// printStatusKeyspaces prints the part of a status about keyspaces, if there are any.
func printStatusKeyspaces(sh *shell, st *client.Status) error {
	shown, all := st.Keyspaces, st.KeyspaceTotals
	if all.Count == 0 {
		return nil
	}
	if sh.terminal && len(shown) > keyspacesShown {
		shown = survey.TroubledFirst(shown, keyspacesShown)
	}
	fmt.Fprintf(sh.out, "\nkeyspaces: %d, size: %s, writes/s: %.1f, watches: %d\n\n", all.Count, progress.Size(all.SizeBytes), all.WritesPerSecond, all.Watches)
	if err := printKeyspaces(sh.out, shown); err != nil {
		return err
	}
	if more := all.Count - int64(len(shown)); more > 0 {
		fmt.Fprintf(sh.out, "and %d more: flotilla keyspace list\n", more)
	}
	return nil
}

// printKeyspaces prints a table of keyspaces. What no replica has reported is a dash.
func printKeyspaces(w io.Writer, keyspaces []protocol.KeyspaceStatus) error {
	t := newTable(w, "keyspace", "group", "state", "size", "quota", "keys", "revision", "writes/s", "watches", "alarm")
	for _, k := range keyspaces {
		if !k.Measured {
			t.row(k.Name, k.Group, orDash(k.State), "-", "-", "-", "-", "-", k.Watches, "-")
			continue
		}
		t.row(k.Name, k.Group, orDash(k.State), progress.Size(k.SizeBytes), progress.Size(k.QuotaBytes), k.Keys, k.Revision,
			fmt.Sprintf("%.1f", k.WritesPerSecond), k.Watches, orDash(k.Alarm))
	}
	return t.flush()
}
