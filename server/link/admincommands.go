package link

import (
	"context"
	"errors"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/part"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/property"
	"flotilla/server/keyspaces"
	"flotilla/server/link/source"
)

// reportTimeout limits how long Show waits for a report on the progress of a link. The report comes
// from the keyspace's leader, which does not answer while the keyspace is suspended.
const reportTimeout = time.Second

// Admin serves the administrative commands about links at one node, such as follow, compare, switch
// and finish. It resolves the keyspace's name, calls the Manager, and converts the result to the
// command's reply. It implements part.Links and prometheus.Collector.
//
// In a planned switch, the keyspace fences the source, by raising an alarm there that refuses
// writes, and then takes the writes itself. A promotion is a switch without the source
// (SourceLost). Finish ends the link.
//
// If a switch is aborted, the keyspace's leader lifts the fence again. But a keyspace that is
// deleted does no such work, and its source would stay fenced. So a deletion first settles the
// link: it waits for a switch that is under way, and lifts the fences of aborted ones. A suspension
// does that too, so that it does not cut a switch short.
type Admin struct {
	Keyspaces *keyspaces.Node
	Manager   *Manager
	// Seen is the condition of the request that is served.
	Seen ops.Seen
}

// host returns the node, whose lookups of a name check a.Seen.
func (a Admin) host() keyspaces.SeenHost {
	return keyspaces.SeenHost{Host: a.Keyspaces.Host(), Seen: a.Seen}
}

// Part returns the links' commands, findings and metrics, for Server.Add of package server.
func (m *Manager) Part() part.Part {
	a := Admin{Keyspaces: m.node, Manager: m}
	return part.Part{
		Handlers: []part.Handler{
			part.Handle(ops.Follow, a.handleFollow),
			part.Handle(ops.Compare, withSeen(a, Admin.Compare)),
			part.Handle(ops.PlanSwitch, withSeen(a, Admin.PlanSwitch)),
			part.Handle(ops.Switch, withSeen(a, Admin.Switch)),
			part.Handle(ops.PlanPromotion, withSeen(a, Admin.planPromotion)),
			part.Handle(ops.Promote, withSeen(a, Admin.promote)),
			part.Handle(ops.Finish, withSeen(a, Admin.Finish)),
			part.Handle(ops.ShowLink, withSeen(a, Admin.Show)),
		},
		Findings:   a.Findings,
		Collectors: []prometheus.Collector{a},
		Links:      a,
	}
}

// withSeen returns a handler that calls method with the condition of each request.
func withSeen[Request, Reply any](
	a Admin,
	method func(Admin, context.Context, Request) (Reply, error),
) func(context.Context, part.Call, Request) (Reply, error) {
	return func(ctx context.Context, call part.Call, q Request) (Reply, error) {
		return method(a.with(call.Seen), ctx, q)
	}
}

func (a Admin) with(seen ops.Seen) Admin {
	a.Seen = seen
	return a
}

// handleFollow refuses to create a keyspace at a node that is being drained. The first replica of a
// new keyspace is made at the node that gets the request, and such a node accepts no new replicas.
func (a Admin) handleFollow(ctx context.Context, call part.Call, q ops.FollowRequest) (ops.Followed, error) {
	if _, exists := a.host().View().Keyspace(q.Keyspace); !exists {
		if err := call.CheckTakesReplicas(); err != nil {
			return ops.Followed{}, err
		}
	}
	return a.with(call.Seen).Follow(ctx, q)
}

func (a Admin) planPromotion(ctx context.Context, q ops.SwitchRequest) (ops.Switchover, error) {
	q.SourceLost = true
	return a.PlanSwitch(ctx, q)
}

// promote runs a switch with SourceLost set, whatever the request says. The client retries this
// command automatically. That is safe for a promotion, but not for a planned switch.
func (a Admin) promote(ctx context.Context, q ops.SwitchRequest) (ops.Switchover, error) {
	q.SourceLost = true
	return a.Switch(ctx, q)
}

// find returns the group of a keyspace. It needs no quorum of group 0 if this node knows the name.
func (a Admin) find(ctx context.Context, name string) (flotilla.GroupID, error) {
	g, err := a.host().Keyspace(ctx, name)
	if err != nil {
		return 0, err
	}
	return g.ID(), nil
}

// Follow carries out ops.Follow.
func (a Admin) Follow(ctx context.Context, q ops.FollowRequest) (ops.Followed, error) {
	options := Options{
		Endpoints:   q.Source.Endpoints,
		Credentials: q.Source.Credentials,
		Forward:     q.Source.Forward,
		Quota:       q.Quota,
		Anew:        q.Anew,
	}
	// Warn if the source's password would be sent without TLS. The warning goes into the notes of
	// the reply, but a failed command shows no notes, and may have sent the password all the same.
	// So also log the warning first.
	exposed := source.PasswordWarning(options.Endpoints, options.Credentials)
	for _, warning := range exposed {
		a.Manager.log.Warn("a source is dialled without TLS", "keyspace", q.Keyspace, "detail", warning)
	}

	const mayPassOn = true
	made, err := a.Manager.follow(ctx, q.Keyspace, a.Seen, options, mayPassOn)
	if err == nil {
		made.Notes = append(made.Notes, exposed...)
		// Add the warnings from a first check of the new link by the keyspace's leader.
		made.Notes = append(made.Notes, a.Manager.surveyNotes(ctx, made.Group)...)
	}
	return ops.Followed{Group: made.Group, Revision: made.Revision, Notes: made.Notes}, err
}

// Compare carries out ops.Compare.
func (a Admin) Compare(ctx context.Context, q ops.CompareRequest) (ops.Comparison, error) {
	id, err := a.find(ctx, q.Keyspace)
	if err != nil {
		return ops.Comparison{}, err
	}

	result, err := a.Manager.Compare(ctx, id, CompareOptions{Hash: q.Hash})
	reply := ops.Comparison{
		Equal:    result.Difference == nil,
		Revision: result.Revision,
		Keys:     result.Keys,
		Bytes:    result.Bytes,
		Leases:   result.Leases,
		Users:    result.Users,
		Roles:    result.Roles,
		Hashed:   result.Hashed,
		Hash:     result.Hash,
		TookMS:   result.Took.Milliseconds(),
		Notes:    result.Notes,
	}
	if d := result.Difference; d != nil {
		reply.Difference = ops.Difference{
			Kind:   d.Kind,
			Key:    d.Key[:min(len(d.Key), ops.MaxReplyBytes/2)],
			Detail: d.Detail,
		}
	}
	return reply, err
}

// PlanSwitch carries out ops.PlanSwitch.
func (a Admin) PlanSwitch(ctx context.Context, q ops.SwitchRequest) (ops.Switchover, error) {
	return a.switchOver(ctx, q, SwitchOptions{DryRun: true})
}

// Switch carries out ops.Switch.
func (a Admin) Switch(ctx context.Context, q ops.SwitchRequest) (ops.Switchover, error) {
	return a.switchOver(ctx, q, SwitchOptions{})
}

func (a Admin) switchOver(ctx context.Context, q ops.SwitchRequest, o SwitchOptions) (ops.Switchover, error) {
	id, err := a.findPlanned(ctx, q.Keyspace, q.For)
	if err != nil {
		return ops.Switchover{}, err
	}

	o.SourceLost = q.SourceLost
	o.Bump = q.Bump
	o.Quiet = time.Duration(q.QuietMS) * time.Millisecond
	o.Failover = q.Failover
	o.Rehearsed = q.Rehearsed
	if q.IgnoreWriters {
		// Quiet is how long the source must have been without writes. A negative value allows the
		// switch although clients are writing there.
		o.Quiet = -1
	}

	result, err := a.Manager.Switch(ctx, id, o)
	reply := ops.Switchover{
		Switched: result.Switched,
		Final:    result.Final,
		Revision: result.Revision,
		Fence:    result.Fence,
		PauseUS:  result.Pause.Microseconds(),
		Leases:   result.Leases,
		Notes:    result.Notes,
		Group:    id,
	}
	for _, c := range result.Checks {
		reply.Checks = append(reply.Checks, ops.Check{
			Name:    c.Name,
			Verdict: string(c.Verdict),
			Detail:  c.Detail,
		})
	}
	return reply, err
}

// findPlanned returns the group of the keyspace called name. It fails if the order was planned for
// another group. planned is 0 in an order that names none.
func (a Admin) findPlanned(ctx context.Context, name string, planned flotilla.GroupID) (flotilla.GroupID, error) {
	id, err := a.find(ctx, name)
	if err == nil && planned != 0 && planned != id {
		return 0, conflictf("a newer copy has replaced the keyspace since it was checked: try again")
	}
	return id, err
}

// Finish carries out ops.Finish. It also succeeds if the keyspace has no link, so that it can be
// repeated.
func (a Admin) Finish(ctx context.Context, q ops.FinishRequest) (ops.Finished, error) {
	id, err := a.findPlanned(ctx, q.Keyspace, q.For)
	if err != nil {
		return ops.Finished{}, err
	}
	notes, err := a.Manager.Finish(ctx, id, FinishOptions{Force: q.Force})
	if errors.Is(err, ErrNoLink) {
		// A restore does not bring a link back, and records it as missing so that status warns of
		// it. By calling Finish, the operator says that no link is wanted, so remove that record.
		err = a.host().Admin().SettleMissing(ctx, q.Keyspace, property.Link)
		return ops.Finished{Notes: []string{"it had no link, so nothing was changed"}}, err
	}
	if err == nil {
		err = a.finishSuccessor(ctx, id, q)
	}
	return ops.Finished{Notes: notes}, err
}

// finishSuccessor ends the link once more if a restore has replaced the group id meanwhile, because
// the restored keyspace may have inherited it.
func (a Admin) finishSuccessor(ctx context.Context, id flotilla.GroupID, q ops.FinishRequest) error {
	host := a.host()
	owner, err := host.Admin().FindKeyspace(ctx, q.Keyspace)
	if err != nil || owner == id || host.View().TenantOf(owner) != host.View().TenantOf(id) {
		return nil
	}
	// The checks that Force skips have just passed, or were skipped, for the same link.
	_, err = a.Manager.Finish(ctx, owner, FinishOptions{Force: true})
	if err == nil || errors.Is(err, ErrNoLink) {
		return nil
	}
	return &flotilla.Error{
		Code:   flotilla.CodeUnknownOutcome,
		Group:  owner,
		Cause:  err,
		Detail: "a restore has replaced the keyspace meanwhile, and the restored one may still have the link",
	}
}

// Show carries out ops.ShowLink.
func (a Admin) Show(ctx context.Context, q ops.KeyspaceRequest) (ops.Link, error) {
	id, err := a.find(ctx, q.Keyspace)
	if err != nil {
		return ops.Link{}, err
	}

	l, _, err := a.Keyspaces.ReadLink(ctx, id)
	if err != nil || l.State == linkwire.None {
		return ops.Link{Group: id}, err
	}

	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	r, _ := a.Manager.Report(ctx, id) // on an error, the reply shows no progress
	return ops.Link{
		State: l.State.String(),
		Source: ops.Source{
			Endpoints:   l.Endpoints,
			Credentials: l.Credentials,
			Forward:     l.Forward,
		},
		Reason:       l.Reason,
		CopiedBytes:  r.CopiedBytes,
		ComparedKeys: r.ComparedKeys,
		Group:        id,
	}, nil
}

// BeforeDelete implements part.Links. It refuses the deletion if an interrupted switch may have
// left the source fenced.
func (a Admin) BeforeDelete(ctx context.Context, seen ops.Seen, name string) error {
	a.Seen = seen
	_, err := a.settle(ctx, name)
	if e, ok := errors.AsType[*flotilla.Error](err); ok && e.Code == flotilla.CodeConflict {
		return &flotilla.Error{
			Code:   flotilla.CodeUnsafe,
			Detail: "only --unsafe-force deletes it, because its source may stay fenced: " + e.Detail,
		}
	}
	return err
}

// BeforeSuspend implements part.Links. It tries to lift the fences of aborted switches, and refuses
// the suspension while a switch is under way.
func (a Admin) BeforeSuspend(ctx context.Context, seen ops.Seen, name string) error {
	a.Seen = seen
	id, settleErr := a.settle(ctx, name)
	if settleErr == nil || id == 0 {
		return settleErr
	}
	ctx, cancel := withHalfTheTime(ctx)
	defer cancel()
	// Settling has failed. Only a switch that is still under way prevents the suspension.
	if l, _, _ := a.Keyspaces.ReadLink(ctx, id); l.State == linkwire.Switching {
		return &flotilla.Error{Code: flotilla.CodeConflict, Detail: "a switch is under way: try again in a few seconds"}
	}
	return nil
}

// settle calls Manager.Settle for the keyspace with this name, and returns its group. For an
// unknown name it returns 0 and no error, because the deletion or suspension that follows reports
// that. It takes at most half of the time left in ctx, so that this operation has the rest.
func (a Admin) settle(ctx context.Context, name string) (flotilla.GroupID, error) {
	id, known := a.host().View().Keyspace(name)
	if !known {
		return 0, nil
	}
	ctx, cancel := withHalfTheTime(ctx)
	defer cancel()
	return id, a.Manager.Settle(ctx, id)
}

func withHalfTheTime(ctx context.Context) (context.Context, context.CancelFunc) {
	if deadline, ok := ctx.Deadline(); ok {
		return context.WithTimeout(ctx, time.Until(deadline)/2)
	}
	return context.WithCancel(ctx)
}
