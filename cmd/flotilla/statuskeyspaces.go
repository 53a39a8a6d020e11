package main

import (
	"fmt"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/server/survey"
)

// keyspacesShown bounds the table of keyspaces in a status on a terminal.
const keyspacesShown = 20

// keyspaceParts returns the totals and the table of the keyspaces in a status, if there are any.
func keyspaceParts(sh *shell, st *client.Status) []string {
	shown, all := st.Keyspaces, st.KeyspaceTotals
	if all.Count == 0 {
		return nil
	}
	if sh.terminal && len(shown) > keyspacesShown {
		shown = survey.TroubledFirst(shown, keyspacesShown)
	}
	totals := fmt.Sprintf("keyspaces: %d, size: %s, writes/s: %.1f, watches: %d", all.Count, progress.Size(all.SizeBytes), all.WritesPerSecond, all.Watches)
	text := keyspaceTable(shown).String()
	if more := all.Count - int64(len(shown)); more > 0 {
		text += fmt.Sprintf("\nand %d more: flotilla keyspace list", more)
	}
	return []string{totals, text}
}

// keyspaceTable lists keyspaces. What no replica has reported is a dash.
func keyspaceTable(keyspaces []protocol.KeyspaceStatus) *table {
	t := newTable("keyspace", "group", "state", "size", "quota", "keys", "revision", "writes/s", "watches", "alarm")
	for _, k := range keyspaces {
		if !k.Measured {
			t.row(k.Name, k.Group, orDash(k.State), "-", "-", "-", "-", "-", k.Watches, "-")
			continue
		}
		t.row(k.Name, k.Group, orDash(k.State), progress.Size(k.SizeBytes), progress.Size(k.QuotaBytes), k.Keys, k.Revision,
			fmt.Sprintf("%.1f", k.WritesPerSecond), k.Watches, orDash(k.Alarm))
	}
	return t
}
