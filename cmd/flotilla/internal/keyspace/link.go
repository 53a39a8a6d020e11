package keyspace

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/linkwire"
)

// WithLinks adds three columns about links to the table t, which has a row for each of keyspaces.
// The columns give the link's state, how far the keyspace is behind its source, and when a
// comparison last found the two equal. If no keyspace has a link, t is unchanged.
func WithLinks(t *shell.Table, keyspaces []protocol.KeyspaceStatus) *shell.Table {
	if !slices.ContainsFunc(keyspaces, func(k protocol.KeyspaceStatus) bool { return k.Link != nil }) {
		return t
	}
	more := shell.NewTable("link", "lag", "compared")
	for _, k := range keyspaces {
		l := k.Link
		if l == nil {
			more.Row("-", "-", "-")
			continue
		}
		state, compared := l.State, "never"
		// Append the code of the first problem, which is the most severe. The state "diverged"
		// needs none, because it names its problem already.
		if len(l.Problems) > 0 && l.State != linkwire.Diverged.String() {
			state += "," + l.Problems[0].Code
		}
		if l.ComparedUnixMS > 0 {
			compared = localTime(l.ComparedUnixMS)
		}
		more.Row(state, linkLag(l), compared)
	}
	return t.AppendColumns(more)
}

func localTime(unixMS int64) string { return time.UnixMilli(unixMS).Format(time.DateTime) }

// linkLag formats how far a keyspace is behind its source. It returns a dash unless the keyspace
// follows the source, or is switching, which means that it is about to take over from the source.
func linkLag(l *protocol.KeyspaceLink) string {
	lag := time.Duration(l.LagMS) * time.Millisecond
	if lag > time.Second {
		lag = lag.Round(time.Second)
	}
	switch {
	case l.State != linkwire.Following.String() && l.State != linkwire.Switching.String():
		return "-"
	case !l.Measured:
		// Only the keyspace's leader knows the lag, and it has not reported.
		return "unknown"
	case !l.LagConfirmed:
		// The leader has not caught up with the source since its election, so the figure is only a
		// lower bound.
		return ">" + lag.String()
	}
	return lag.String()
}

// linkDetails asks the keyspace k for those details of its link that the status leaves out. They
// are zero if the request fails. It does not ask if the keyspace's leader is missing from the
// status (Measured is false).
func linkDetails(c connect.Connection, k protocol.KeyspaceStatus) (details ops.Link) {
	if k.Link != nil && k.Link.Measured {
		ctx, cancel := context.WithTimeout(c.BaseCtx, min(c.Timeout, connect.CostTimeout))
		defer cancel()
		details, _ = ops.ShowLink.Call(ctx, c, ops.KeyspaceRequest{Keyspace: k.Name})
	}
	return details
}

// linkSection returns the part of the output of "keyspace show" that describes k's link. It returns
// "" if k has no link.
func linkSection(k protocol.KeyspaceStatus, details ops.Link) string {
	link, t := k.Link, &shell.Table{}
	if link == nil {
		return ""
	}

	state := link.State
	if link.SinceUnixMS > 0 {
		state += " since " + localTime(link.SinceUnixMS)
	}

	t.Row("link", state)
	t.Row("source", strings.Join(link.Source, ","))
	if details.Source.Credentials != "" {
		t.Row("credentials", details.Source.Credentials)
	}

	t.Row("writes", linkWrites(link))
	if lag := linkLag(link); lag != "-" && link.SourceRevision > 0 {
		t.Row("lag", fmt.Sprintf("%s; the source was last seen at revision %d", lag, link.SourceRevision))
	} else if lag != "-" {
		t.Row("lag", lag)
	}
	if link.CopiedBytes > 0 {
		t.Row("copied", progress.Size(link.CopiedBytes))
	}
	if link.ComparedUnixMS > 0 {
		t.Row("compared", fmt.Sprintf("equal at revision %d, %s",
			link.ComparedRevision, localTime(link.ComparedUnixMS)))
	} else {
		t.Row("compared", "never")
	}

	for _, p := range link.Problems {
		// If the keyspace differs from its source, show the detailed reason, which names the key
		// that differs.
		if p.Code == "link_diverged" && details.Reason != "" {
			p.Text = details.Reason
		}
		t.Row("problem", fmt.Sprintf("%s (flotilla explain %s)", p.Text, p.Code))
	}
	return t.String()
}

// linkWrites describes what happens to a client's write to the keyspace. The keyspace takes writes
// itself once it has switched, which means taken over from its source. Promoted says that it took
// over without reaching the source. FinalRevision is the last revision that it got from the source.
// Before the switch, a write is forwarded to the source if Forward is set, and is refused
// otherwise.
func linkWrites(l *protocol.KeyspaceLink) string {
	switch {
	case l.Promoted:
		return fmt.Sprintf("taken here; what the source took after revision %d is missing", l.FinalRevision)
	case l.State == linkwire.Switched.String():
		return fmt.Sprintf("taken here, after revision %d", l.FinalRevision)
	case l.Forward && l.State == linkwire.Following.String():
		return "forwarded to the source"
	case l.Forward && l.State == linkwire.Switching.String():
		return "held until the switch ends"
	}
	return "refused"
}
