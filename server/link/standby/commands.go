package standby

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/part"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/record"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
	"flotilla/server/link"
	"flotilla/server/link/source"
)

// This file has the operator's commands for a standby. The keyspace at the source is the copy's
// "original".
//
// The declaration (catalog.Standby) names the source and the keyspaces to copy. Declare stores it.
// The Keeper's loop on the leader of group 0 then compares the two clusters again and again, and
// makes the copies. A plan is the result of such a comparison: what is to be done, and which
// problems stand in the way. A keyspace's policy, which is its access rules and settings, is
// copied too.

// Part returns the standby's commands, findings and metrics, for Server.Add of package server.
func (k *Keeper) Part() part.Part {
	return part.Part{
		Handlers: []part.Handler{
			part.Handle(ops.ShowStandby, part.Plain(k.Show)),
			part.Handle(ops.PlanStandby, part.Plain(k.Plan)),
			part.Handle(ops.SetStandby, part.Plain(k.Declare)),
		},
		Findings:   k.Findings,
		Collectors: []prometheus.Collector{k.Collector()},
	}
}

// Show carries out ops.ShowStandby. It returns the plan for the stored declaration. With q.Cached,
// it returns the loop's last plan, which is available even if the source is lost.
func (k *Keeper) Show(ctx context.Context, q ops.StandbyRequest) (ops.StandbyPlan, error) {
	if err := k.local.CatchUp(ctx); err != nil {
		return ops.StandbyPlan{}, err
	}
	if q.Cached {
		return k.lastPlan(ctx)
	}
	return k.plan(ctx, k.host.View().Standby())
}

var codec = record.Codec{Limits: record.Limits{"text": 512, "name": 63, "urls": 16, "patterns": 64}, SkipUnknown: true}

// lastPlanService asks the leader of group 0 for Keeper.latestPlan, the plan from the last time
// that its loop could read the source.
var lastPlanService = peerrpc.NewService(
	"standby.last", peerrpc.Record[peerrpc.None](&codec), peerrpc.Record[ops.StandbyPlan](&codec),
)

func (k *Keeper) serveLastPlan(context.Context, flotilla.NodeID, peerrpc.None) (ops.StandbyPlan, error) {
	return *cmp.Or(k.latestPlan.Load(), &ops.StandbyPlan{}), nil
}

// noLastPlan is the problem that is reported when no last plan is available. That happens if group
// 0 has changed its leader since the source was lost, because the new leader has never read
// the source.
const noLastPlan = "the leader of group 0 has no list of the source's keyspaces, so one that had no copy yet is not named; " +
	"compare `flotilla keyspace list` with your tenants"

// lastPlan returns the last plan of the leader of group 0, without reading the source. The leader
// may have no plan for the current declaration, or may not answer. The result then has only the
// declaration, the problem noLastPlan, and the orphans, which are the copies whose originals are
// recorded as deleted.
func (k *Keeper) lastPlan(ctx context.Context) (ops.StandbyPlan, error) {
	asking, cancel := context.WithTimeout(ctx, lastPlanTimeout)
	defer cancel()
	d := k.host.View().Standby()
	if leader, err := k.host.Group(wire.MetadataGroup).WaitLeader(asking); err == nil {
		p, _ := lastPlanService.Call(asking, k.host, leader, peerrpc.None{})
		// Use the leader's plan only if it was made for the current declaration. HistoryHash is
		// left out of the comparison, because the loop sets that field, not the operator. It
		// identifies the source's history.
		if withoutHistoryHash(p.Declared).Equal(withoutHistoryHash(d)) {
			return p, nil
		}
	}
	orphans, err := k.storedOrphans(ctx)
	return ops.StandbyPlan{Declared: d, Orphans: orphans, Problems: []string{noLastPlan}}, err
}

// Plan carries out ops.PlanStandby. It returns the plan for the proposed declaration d, and stores
// nothing.
func (k *Keeper) Plan(ctx context.Context, d catalog.Standby) (ops.StandbyPlan, error) {
	d, err := normalize(d)
	if err != nil {
		return ops.StandbyPlan{}, err
	}
	// Take the stored HistoryHash, so that the plan shows whether the source was restored or
	// rebuilt.
	d.HistoryHash = k.host.View().Standby().HistoryHash
	return k.plan(ctx, d)
}

// Declare carries out ops.SetStandby. It checks the declaration d and stores it. It does not
// contact the source, because the operator's command has called Plan for that.
func (k *Keeper) Declare(ctx context.Context, d catalog.Standby) (ops.None, error) {
	d, err := normalize(d)
	if err != nil {
		return ops.None{}, err
	}
	err = k.local.ChangeStandby(ctx, func(catalog.Standby) catalog.Standby { return d })
	if err == nil && !d.IsZero() {
		// A failover may follow at once, and the loop first waits for the source. It adopts what is
		// left here.
		k.adoptByAddress(ctx, d)
	}
	return ops.None{}, err
}

// normalize checks a declaration, and gives its URLs a scheme and a port.
func normalize(d catalog.Standby) (catalog.Standby, error) {
	if d.IsZero() {
		return d, nil
	}
	withTLS, err := source.CheckCredentials(d.Credentials)
	if err == nil {
		d.Of, err = source.ParseEndpoints(d.Of, withTLS)
	}
	namesKeyspace := func(url string) bool { return strings.Contains(url, source.KeyspacePath) }
	if err == nil && slices.ContainsFunc(d.Of, namesKeyspace) {
		err = errors.New("a URL names one keyspace: give only https://HOST:PORT, and choose with `keyspaces`")
	}
	if err == nil {
		// Each copy stores link options that contain its name, and their size is limited. Check
		// them with the longest possible name.
		const longestName = 63
		err = cmp.Or(d.Check(), optionsOf(d, strings.Repeat("x", longestName)).Check())
	}
	if err != nil {
		return d, &flotilla.Error{Code: flotilla.CodeBadRequest, Detail: err.Error()}
	}
	return d, nil
}

// optionsOf returns the options for the link through which the copy with this name follows its
// original. A link normally warns if the quota or the limits differ between its two ends. NoAdvice
// turns that off, because the standby copies the quota, and comparison.warnings compares the limits
// once for all keyspaces.
func optionsOf(d catalog.Standby, name string) link.Options {
	return link.Options{
		Endpoints:   source.OfKeyspace(d.Of, name),
		Credentials: d.Credentials,
		NoAdvice:    true,
	}
}

// adviceOn returns text to append to err, which names the likely mistakes in a new declaration d
// whose source cannot be reached. It returns "" if the addresses and credentials are the stored
// ones, because those have worked before.
func adviceOn(err error, d, stored catalog.Standby) (advice string) {
	unchanged := slices.Equal(d.Of, stored.Of) && d.Credentials == stored.Credentials
	if source.KindOf(err) != source.Unreachable || unchanged {
		return ""
	}
	if d.Credentials == "" {
		advice = "; a source with TLS needs `credentials`, a directory that `flotilla cert client --role standby` has made with its CA"
	}
	return advice +
		"; `of` takes the TCP ports of the source's --etcd-listen, and not the UDP ports that flotilla's commands use"
}

// plan compares both clusters as a pass of the loop does, but changes nothing. Unlike the loop, it
// also plans the policy (the access and the settings) of the keyspaces that have no copy yet.
func (k *Keeper) plan(ctx context.Context, d catalog.Standby) (ops.StandbyPlan, error) {
	p := ops.StandbyPlan{Declared: d}
	if d.IsZero() {
		return p, nil
	}

	r, err := k.newReader(d)
	if err == nil {
		defer r.source.Close()
		_, err = r.readSource(ctx)
	}
	if err != nil {
		p.Failure = err.Error() + adviceOn(err, d, k.host.View().Standby())
		if kind := source.KindOf(err); kind == source.Unreachable || kind == source.NoLeader {
			k.planAdoption(ctx, &p)
		}
		return p, nil
	}

	if _, err := r.readLocal(ctx); err != nil {
		return p, err
	}
	c := r.compare(ctx, d)
	// A pair is the two keyspaces of one name, here and at the source. Plan for the existing
	// copies, and for those that are yet to be made. c.incomplete has the names without a
	// complete copy.
	pairs := slices.Clone(c.copies)
	for _, name := range c.incomplete {
		if !c.isCopy(name) {
			pairs = append(pairs, pair{name, c.keyspacesHere[name], c.keyspacesThere[name]})
		}
	}

	// rulesToMirror works out which of the source's rules for certificates are to be copied. It is
	// called here only because it adds a problem to c for a rule that cannot be copied.
	c.rulesToMirror(pairs)
	policy, err := c.planPolicy(ctx, k.local, pairs)
	if err != nil {
		return p, err
	}
	// Report the copies whose policy is held back until an operator decides. That happens if the
	// source was restored or rebuilt, because its access rules may then be older than those of
	// the copies.
	if held := c.heldBack(); len(held) > 0 {
		c.problems.add(heldBack, held...)
	}

	changed := policy.changed()
	// Without pairs, rulesToMirror returns only the source's revocations of certificates. A
	// revocation that has not been copied yet may concern any keyspace, so all keyspaces then count
	// as changed. One that would shut out a node here is never copied, and becomes a problem.
	revocations := c.rulesToMirror(nil)
	revocations.DryRun = true
	err = k.local.Mirror(ctx, revocations)
	if errors.Is(err, certauth.ErrNotMirrored) {
		changed = slices.Sorted(maps.Keys(c.keyspacesHere))
	} else if err != nil {
		return p, err
	}

	p = c.plan(changed)
	p.Adopts = withLaterAdoptions(p.Adopts, d, c.keyspacesHere, k.host.View())
	p.Warnings = append(p.Warnings, policy.plan.Unmet...)
	if policy.refusal != nil {
		p.Warnings = append(
			p.Warnings,
			survey.Names("keyspace", policy.untrusted)+": the clients of a CA would be refused here: "+
				policy.refusal.Error(),
		)
	}
	return p, nil
}
