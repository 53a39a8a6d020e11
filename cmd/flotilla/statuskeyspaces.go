package main

import (
	"fmt"
	"slices"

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
	if sh.terminal && !slices.ContainsFunc(st.Keyspaces, func(k protocol.KeyspaceStatus) bool { return k.Backup != nil }) {
		totals += "; none is being backed up"
	}
	text := withLinks(keyspaceTable(shown), shown).String()
	if more := all.Count - int64(len(shown)); more > 0 {
		text += fmt.Sprintf("\nand %d more: flotilla keyspace list", more)
	}
	return []string{totals, text}
}

// keyspaceTable lists keyspaces. What no replica has reported is a dash.
func keyspaceTable(keyspaces []protocol.KeyspaceStatus) *table {
	access := slices.ContainsFunc(keyspaces, protocol.KeyspaceStatus.HasAccess)
	t := newTable(columns(access, []string{"keyspace", "group", "state", "size", "quota", "keys", "revision", "writes/s", "watches", "alarm"}, "access", "trusts")...)
	for _, k := range keyspaces {
		cells := []any{k.Name, k.Group, orDash(k.State), "-", "-", "-", "-", "-", k.Watches, "-"}
		if k.Measured {
			cells = []any{
				k.Name, k.Group, orDash(k.State), progress.Size(k.SizeBytes), progress.Size(k.QuotaBytes), k.Keys, k.Revision,
				fmt.Sprintf("%.1f", k.WritesPerSecond), k.Watches, orDash(k.Alarm),
			}
		}
		t.row(columns[any](access, cells, openOrClosed(k.Open), k.Authorities)...)
	}
	return t
}
