package failover

import (
	"context"
	"crypto/tls"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	"flotilla/internal/admin/ops"
	"flotilla/internal/format/linkwire"
	"flotilla/server/link/source"
)

// These are parts of the warnings of the check "source". Nodes report what their voters have found
// only as text, and all releases keep these parts the same.
const (
	votersHeardNothing = "no member of the source has served any voter"
	votersSawNoQuorum  = "the source has had no quorum"
	votersHaveDoubts   = "may be running"
)

// Preflight guards a promotion from the command's own seat
// (internal/operator/DESIGN.md#preflight-checks). A keyspace's voters refuse to give up a source
// that they reach. But the network between the sites may be cut, while the operator's machine
// reaches both. So the command asks at the link's URLs too.
type Preflight struct {
	// Standby is the cluster whose keyspaces are to be promoted.
	Standby ops.Sender
	// Certificate is the operator's certificate for Standby, or nil.
	Certificate *tls.Certificate
	// Dial opens a connection to HOST:PORT. The default is TCP.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
}

// sightings has, by URL, the servers that have answered the command.
type sightings map[string]source.Sighting

// Guard returns the outcome of send, which sends the switch q or its dry run. If q would give up a
// source that answers, Guard does not call send, and returns a dry run with a failed check.
func (c *Preflight) Guard(
	ctx context.Context,
	q ops.SwitchRequest,
	send func() (ops.Switchover, error),
) (ops.Switchover, error) {
	if !q.SourceLost {
		return send()
	}
	link, err := ops.ShowLink.Call(ctx, c.Standby, ops.KeyspaceRequest{Keyspace: q.Keyspace})
	if err != nil {
		return ops.Switchover{}, err
	}
	if link.State == linkwire.Switched.String() {
		return send()
	}

	urls := link.Source.Endpoints
	seen := c.ask(ctx, urls)
	if len(seen) > 0 && !q.IgnoreWriters {
		// The voters may know that what answers is of no use.
		plan, err := ops.PlanSwitch.Call(ctx, c.Standby, q)
		if err != nil {
			return plan, err
		}
		seen.amend(&plan, urls, q)
		if plan.Failure() != nil {
			return plan, nil
		}
	}

	result, err := send()
	if err == nil && q.IgnoreWriters {
		seen.amend(&result, urls, q)
	}
	return result, err
}

// askFor asks at the URLs of all tenants. A nil Preflight asks nobody.
func (c *Preflight) askFor(ctx context.Context, tenants []*Tenant) sightings {
	if c == nil {
		return nil
	}
	var urls []string
	for _, t := range tenants {
		urls = append(urls, t.urls...)
	}
	return c.ask(ctx, urls)
}

// ask returns what answers at urls.
func (c *Preflight) ask(ctx context.Context, urls []string) sightings {
	// The first look shows no certificate, because a source may refuse a foreign one and yet say
	// to a caller without any that it has no quorum.
	seen := source.Look(ctx, source.Config{Endpoints: urls, Dial: c.Dial}, nil)
	if len(seen) == 0 || c.Certificate == nil {
		return seen
	}

	// The source's name may have been moved to the standby already. That accepts the operator's
	// certificate, and then says that the keyspace is a follower, which does not count.
	var doubtful []string
	for url, s := range seen {
		if !s.Served {
			doubtful = append(doubtful, url)
			delete(seen, url)
		}
	}
	maps.Copy(seen, source.Look(ctx, source.Config{Endpoints: doubtful, Dial: c.Dial}, c.Certificate))
	return seen
}

// amendTenants calls amend for the last result of each tenant.
func (seen sightings) amendTenants(tenants []*Tenant, q ops.SwitchRequest) {
	for _, t := range tenants {
		seen.amend(&t.Switchover, t.urls, q)
		// A keyspace whose dry run has only ended with an error would be promoted all the same.
		if t.Failure() != nil {
			t.Err = nil
		}
	}
}

// amend adds what has answered at urls to r, the result of the promotion q or of its dry run. It
// makes the check "source" fail, unless the voters know better.
//
// With IgnoreWriters it only adds a note. The command cannot prove that the server is the source,
// so there must be a way past it.
func (seen sightings) amend(r *ops.Switchover, urls []string, q ops.SwitchRequest) {
	var ports []string
	served := false
	for _, url := range urls {
		if s, found := seen[url]; found {
			ports = append(ports, s.Port)
			served = served || s.Served
		}
	}
	isSource := func(c ops.Check) bool { return c.Name == "source" }
	i := slices.IndexFunc(r.Checks, isSource)
	if len(ports) == 0 || (i >= 0 && votersKnowBetter(r.Checks[i], served)) {
		return
	}

	found := fmt.Sprintf("the source answers this machine at %s", strings.Join(ports, " and "))
	precaution := "stop it, or keep all clients away from it"
	remedy := "repair that and switch without --source-lost, which loses nothing, or stop the source first. " +
		"If you know that no client can write there, or that this is another server, add --ignore-writers"
	// Only a link that came with a restored cluster has this check. A drill must leave the source
	// alone.
	if slices.ContainsFunc(r.Checks, func(c ops.Check) bool { return c.Name == "inherited" }) {
		precaution = "unless this is a drill, " + precaution
		remedy = "in a drill, add --ignore-writers. At the real standby, repair that"
	}
	if q.IgnoreWriters {
		if note := found + ": " + precaution; !slices.Contains(r.Notes, note) {
			r.Notes = append(r.Notes, note)
		}
		return
	}
	if r.Switched {
		return
	}

	// The voters cannot tell a source that waits behind its seal from one that is out of reach.
	const causes = "may only be cut off from this cluster, or wait for its group 0 with the finding keyspace_sealed"
	detail := found + ", and " + causes + ": " + remedy
	failed := ops.Check{Name: "source", Verdict: "failed", Detail: detail}
	if i >= 0 {
		r.Checks[i] = failed
	} else {
		r.Checks = append(r.Checks, failed)
	}
}

// votersKnowBetter reports whether the voters' check "source" stands although a server has answered
// the command. They have credentials, so they can tell that the source is suspended, restored or
// replaced. served says that the server has served the command's read.
func votersKnowBetter(check ops.Check, served bool) bool {
	switch says := func(text string) bool { return strings.Contains(check.Detail, text) }; {
	case check.Verdict != "warning":
		return check.Verdict == "failed"
	case says(votersSawNoQuorum):
		// The voters may reach only a minority.
		return !served
	default:
		return !says(votersHeardNothing) && !says(votersHaveDoubts)
	}
}
