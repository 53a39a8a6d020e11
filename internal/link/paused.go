package link

import (
	"flotilla/client/protocol"
	"flotilla/internal/status/findings"
	"flotilla/internal/status/findings/emit"
	"flotilla/internal/util/phrase"
)

// PausedFindings returns a finding if keyspaces with a replica here have stopped copying their
// sources because they are suspended. Such a link has no runner, so it reports neither a lag nor a
// problem. The text names no node, so that the cluster's status lists equal findings once.
func (a Admin) PausedFindings() []protocol.Finding {
	// The node answers requests for its status before it has started its links.
	if a.Manager() == nil {
		return nil
	}

	view := a.Keyspaces.Host().View()
	var paused []string
	for g := range view.Live() {
		// A keyspace with a time of deletion was set aside by a restore, and need not copy.
		if !g.Access.Suspended || g.Until != 0 || !view.PausesLink(g.ID) {
			continue
		}
		if l, _ := a.Keyspaces.LocalLink(g.ID); l.Follows() {
			paused = append(paused, g.Name)
		}
	}
	if len(paused) == 0 {
		return nil
	}

	text := phrase.Of("a suspension has stopped the copying to %s, so a failover would lack all writes since",
		phrase.Keyspaces(paused))
	next := phrase.Next("resume", "let it catch up with `flotilla keyspace resume {keyspace}`")
	return []protocol.Finding{emit.Finding(findings.LinkSuspended, text, next.For(paused...))}
}
