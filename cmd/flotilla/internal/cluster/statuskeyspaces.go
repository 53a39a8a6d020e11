package cluster

import (
	"fmt"
	"slices"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/keyspace"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/server/survey"
)

// keyspacesShown bounds the table of keyspaces in a status on a terminal.
const keyspacesShown = 20

// keyspaceParts returns the totals and the table of the keyspaces in a status, if there are any.
func keyspaceParts(sh *shell.Shell, st *client.Status) []string {
	shown, all := st.Keyspaces, st.KeyspaceTotals
	if all.Count == 0 {
		return nil
	}
	if sh.Terminal && len(shown) > keyspacesShown {
		shown = survey.TroubledFirst(shown, keyspacesShown)
	}
	totals := fmt.Sprintf("keyspaces: %d, size: %s, writes/s: %.1f, watches: %d", all.Count, progress.Size(all.SizeBytes), all.WritesPerSecond, all.Watches)
	if sh.Terminal && !slices.ContainsFunc(st.Keyspaces, func(k protocol.KeyspaceStatus) bool { return k.Backup != nil }) {
		totals += "; none is being backed up"
	}
	text := keyspace.WithLinks(keyspace.Table(shown), shown).String()
	if more := all.Count - int64(len(shown)); more > 0 {
		text += fmt.Sprintf("\nand %d more: flotilla keyspace list", more)
	}
	return []string{totals, text}
}
