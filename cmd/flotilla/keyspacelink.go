package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/internal/admin/declared"
	"flotilla/internal/admin/ops"
	"flotilla/internal/link/linkwire"
	"flotilla/server/survey"
)

// withLinks adds the columns of links to a table that has a row for each of the keyspaces, if any of them has a link.
func withLinks(t *table, keyspaces []protocol.KeyspaceStatus) *table {
	if !slices.ContainsFunc(keyspaces, func(k protocol.KeyspaceStatus) bool { return k.Link != nil }) {
		return t
	}
	more := newTable("link", "lag", "compared")
	for _, k := range keyspaces {
		l := k.Link
		if l == nil {
			more.row("-", "-", "-")
			continue
		}
		state, compared := l.State, "never"
		if len(l.Problems) > 0 && l.State != linkwire.Diverged.String() {
			state += "," + l.Problems[0].Code
		}
		if l.ComparedUnixMS > 0 {
			compared = localTime(l.ComparedUnixMS)
		}
		more.row(state, linkLag(l), compared)
	}
	return t.beside(more)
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

// linkDetails returns what the status leaves out of the link of k, or nothing if the keyspace does not answer.
func (c connection) linkDetails(k protocol.KeyspaceStatus) (details ops.Link) {
	if k.Link != nil && k.Link.Measured {
		ctx, cancel := context.WithTimeout(c.base, min(c.timeout, costTimeout))
		defer cancel()
		details, _ = ops.ShowLink.Call(ctx, c, ops.EntryRequest{Keyspace: k.Name})
	}
	return details
}

// linkSection is the part of keyspace show about a link. It is empty without one.
func linkSection(k protocol.KeyspaceStatus, details ops.Link) string {
	l, t := k.Link, &table{}
	if l == nil {
		return ""
	}
	state := l.State
	if l.SinceUnixMS > 0 {
		state += " since " + localTime(l.SinceUnixMS)
	}
	t.row("link", state)
	t.row("source", strings.Join(l.Source, ","))
	if details.Source.Credentials != "" {
		t.row("credentials", details.Source.Credentials)
	}
	t.row("writes", linkWrites(l))
	if lag := linkLag(l); lag != "-" && l.SourceRevision > 0 {
		t.row("lag", fmt.Sprintf("%s; the source was last seen at revision %d", lag, l.SourceRevision))
	} else if lag != "-" {
		t.row("lag", lag)
	}
	if l.CopiedBytes > 0 {
		t.row("copied", progress.Size(l.CopiedBytes))
	}
	if l.ComparedUnixMS > 0 {
		t.row("compared", fmt.Sprintf("equal at revision %d, %s", l.ComparedRevision, localTime(l.ComparedUnixMS)))
	} else {
		t.row("compared", "never")
	}
	for _, p := range l.Problems {
		if p.Code == "link_diverged" && details.Reason != "" { // this text has the key
			p.Text = details.Reason
		}
		t.row("problem", fmt.Sprintf("%s (flotilla explain %s)", p.Text, p.Code))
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

// linkCosts says what becomes of the source of k if k is deleted or replaced.
func linkCosts(k protocol.KeyspaceStatus) []string {
	switch {
	case k.Link == nil:
		return nil
	case k.Link.State == linkwire.Switched.String():
		return []string{fmt.Sprintf("keyspace %s has switched: its source lacks the writes after revision %d, and its fence is not lifted", k.Name, k.Link.FinalRevision)}
	case k.Link.State == linkwire.Switching.String():
		return []string{fmt.Sprintf("keyspace %s is switching: its source may stay fenced until you run 'etcdctl alarm disarm' there", k.Name)}
	}
	return []string{fmt.Sprintf("keyspace %s stops following its source, which keeps its data", k.Name)}
}

// omitFollowers takes the keyspaces that follow a source out of a dump. Applied to a rebuilt cluster, the file would create each of them
// empty and writable, and let its clients in while the source still takes writes.
func (c connection) omitFollowers(sh *shell, file *declared.File) error {
	ctx, cancel := c.operation()
	defer cancel()
	all, err := c.Keyspaces(ctx)
	var followers []string
	for _, k := range all {
		if k.Link != nil && k.Link.State != linkwire.Switched.String() {
			followers = append(followers, k.Name)
		}
	}
	if len(followers) > 0 {
		file.Keyspaces = slices.DeleteFunc(file.Keyspaces, func(k declared.Keyspace) bool { return slices.Contains(followers, k.Name) })
		sh.warn([]string{"the file cannot name a source to follow, so it omits " + survey.Names("keyspace", followers)})
	}
	return err
}
