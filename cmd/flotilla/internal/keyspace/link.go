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
	"flotilla/internal/link/linkwire"
)

// WithLinks adds the columns of links to a table that has a row for each of the keyspaces, if any
// of them has a link.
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

// linkLag returns a dash for a link that replays nothing.
func linkLag(l *protocol.KeyspaceLink) string {
	lag := time.Duration(l.LagMS) * time.Millisecond
	if lag > time.Second {
		lag = lag.Round(time.Second)
	}
	switch {
	case l.State != linkwire.Following.String() && l.State != linkwire.Switching.String():
		return "-"
	case !l.Measured:
		return "unknown"
	case !l.LagConfirmed:
		return ">" + lag.String()
	}
	return lag.String()
}

// linkDetails returns what the status leaves out of the link of k, or nothing if the keyspace does
// not answer.
func linkDetails(c connect.Connection, k protocol.KeyspaceStatus) (details ops.Link) {
	if k.Link != nil && k.Link.Measured {
		ctx, cancel := context.WithTimeout(c.BaseCtx, min(c.Timeout, connect.CostTimeout))
		defer cancel()
		details, _ = ops.ShowLink.Call(ctx, c, ops.KeyspaceRequest{Keyspace: k.Name})
	}
	return details
}

// linkSection is the part of keyspace show about a link. It is empty without one.
func linkSection(k protocol.KeyspaceStatus, details ops.Link) string {
	l, t := k.Link, &shell.Table{}
	if l == nil {
		return ""
	}

	state := l.State
	if l.SinceUnixMS > 0 {
		state += " since " + localTime(l.SinceUnixMS)
	}

	t.Row("link", state)
	t.Row("source", strings.Join(l.Source, ","))
	if details.Source.Credentials != "" {
		t.Row("credentials", details.Source.Credentials)
	}

	t.Row("writes", linkWrites(l))
	if lag := linkLag(l); lag != "-" && l.SourceRevision > 0 {
		t.Row("lag", fmt.Sprintf("%s; the source was last seen at revision %d", lag, l.SourceRevision))
	} else if lag != "-" {
		t.Row("lag", lag)
	}
	if l.CopiedBytes > 0 {
		t.Row("copied", progress.Size(l.CopiedBytes))
	}
	if l.ComparedUnixMS > 0 {
		t.Row("compared", fmt.Sprintf("equal at revision %d, %s", l.ComparedRevision, localTime(l.ComparedUnixMS)))
	} else {
		t.Row("compared", "never")
	}

	for _, p := range l.Problems {
		if p.Code == "link_diverged" && details.Reason != "" { // this text has the key
			p.Text = details.Reason
		}
		t.Row("problem", fmt.Sprintf("%s (flotilla explain %s)", p.Text, p.Code))
	}
	return t.String()
}

// linkWrites says what becomes of a client's write.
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
