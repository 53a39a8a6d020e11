package link

import (
	"context"
	"errors"
	"time"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/format/property"
	"flotilla/internal/link/linkwire"
	"flotilla/server/keyspaces"
)

// reportTimeout bounds the wait for the progress of a link. A suspended keyspace has no runner that
// would answer.
const reportTimeout = time.Second

// Admin implements ops.Links and prometheus.Collector for one node.
type Admin struct {
	Keyspaces *keyspaces.Node
	// Manager returns nil while the node starts. The methods of ops.Links are not called then.
	Manager func() *Manager
}

func init() {
	ops.Register(ops.Follow, ops.Links.Follow)
	ops.Register(ops.Compare, ops.Links.Compare)
	ops.Register(ops.PlanSwitch, ops.Links.PlanSwitch)
	ops.Register(ops.Switch, ops.Links.Switch)
	ops.Register(ops.PlanPromotion, planPromotion)
	ops.Register(ops.Promote, promote)
	ops.Register(ops.Finish, ops.Links.Finish)
	ops.Register(ops.ShowLink, ops.Links.Show)
}

func planPromotion(links ops.Links, ctx context.Context, q ops.SwitchRequest) (ops.Switchover, error) {
	q.SourceLost = true
	return links.PlanSwitch(ctx, q)
}

// promote takes the source as lost, whatever the request says. The client repeats this command, and
// a planned switch must not be repeated.
func promote(links ops.Links, ctx context.Context, q ops.SwitchRequest) (ops.Switchover, error) {
	q.SourceLost = true
	return links.Switch(ctx, q)
}

// find needs no quorum of group 0 for a name that this node knows.
func (a Admin) find(ctx context.Context, name string) (flotilla.GroupID, error) {
	g, err := a.Keyspaces.Host().Keyspace(ctx, name)
	if err != nil {
		return 0, err
	}
	return g.ID(), nil
}

// linksAllowed reports whether a keyspace can have a link. Before that, replicas of an earlier
// release may not know the query.
func (a Admin) linksAllowed() bool { return a.Keyspaces.Host().View().Level() >= level.Numbered }

// Follow implements ops.Links.
func (a Admin) Follow(ctx context.Context, q ops.FollowRequest) (ops.Followed, error) {
	host := a.Keyspaces.Host()
	_, exists := host.View().Keyspace(q.Keyspace)
	reused := !exists && host.View().HadTenant(q.Keyspace)
	options := Options{
		Endpoints:   q.Source.Endpoints,
		Credentials: q.Source.Credentials,
		Forward:     q.Source.Forward,
		Quota:       q.Quota,
		Anew:        q.Anew,
	}
	made, err := a.Manager().Follow(ctx, q.Keyspace, options)
	if err == nil {
		made.Notes = append(made.Notes, a.Manager().surveyNotes(ctx, made.Group)...)
	}
	if err == nil && reused {
		made.Notes = append(made.Notes, ops.ForReturningClients(host.Admin().NameWarning(q.Keyspace)))
	}
	return ops.Followed{Group: made.Group, Revision: made.Revision, Notes: made.Notes}, err
}

// Compare implements ops.Links.
func (a Admin) Compare(ctx context.Context, q ops.CompareRequest) (ops.Comparison, error) {
	id, err := a.find(ctx, q.Keyspace)
	if err != nil {
		return ops.Comparison{}, err
	}

	c, err := a.Manager().Compare(ctx, id, CompareOptions{Hash: q.Hash})
	reply := ops.Comparison{
		Equal:    c.Difference == nil,
		Revision: c.Revision,
		Keys:     c.Keys,
		Bytes:    c.Bytes,
		Leases:   c.Leases,
		Users:    c.Users,
		Roles:    c.Roles,
		Hashed:   c.Hashed,
		Hash:     c.Hash,
		TookMS:   c.Took.Milliseconds(),
		Notes:    c.Notes,
	}
	if d := c.Difference; d != nil {
		reply.Difference = ops.Difference{
			Kind:   d.Kind,
			Key:    d.Key[:min(len(d.Key), ops.MaxReplyBytes/2)],
			Detail: d.Detail,
		}
	}
	return reply, err
}

// PlanSwitch implements ops.Links.
func (a Admin) PlanSwitch(ctx context.Context, q ops.SwitchRequest) (ops.Switchover, error) {
	return a.switchOver(ctx, q, SwitchOptions{DryRun: true})
}

// Switch implements ops.Links.
func (a Admin) Switch(ctx context.Context, q ops.SwitchRequest) (ops.Switchover, error) {
	return a.switchOver(ctx, q, SwitchOptions{})
}

func (a Admin) switchOver(ctx context.Context, q ops.SwitchRequest, o SwitchOptions) (ops.Switchover, error) {
	id, err := a.find(ctx, q.Keyspace)
	if err != nil {
		return ops.Switchover{}, err
	}

	o.SourceLost, o.Bump, o.Quiet = q.SourceLost, q.Bump, time.Duration(q.QuietMS)*time.Millisecond
	o.Failover, o.Rehearsed = q.Failover, q.Rehearsed
	if q.IgnoreWriters {
		o.Quiet = -1
	}

	r, err := a.Manager().Switch(ctx, id, o)
	reply := ops.Switchover{
		Switched: r.Switched,
		Final:    r.Final,
		Revision: r.Revision,
		Fence:    r.Fence,
		PauseUS:  r.Pause.Microseconds(),
		Leases:   r.Leases,
		Notes:    r.Notes,
	}
	for _, c := range r.Checks {
		reply.Checks = append(reply.Checks, ops.Check{
			Name:    c.Name,
			Verdict: string(c.Verdict),
			Detail:  c.Detail,
		})
	}
	return reply, err
}

// Finish implements ops.Links. It succeeds without a link, so that it can be repeated.
func (a Admin) Finish(ctx context.Context, q ops.FinishRequest) (ops.Finished, error) {
	id, err := a.find(ctx, q.Keyspace)
	if err != nil {
		return ops.Finished{}, err
	}
	notes, err := a.Manager().Finish(ctx, id, FinishOptions{Force: q.Force})
	if errors.Is(err, ErrNoLink) {
		err = a.Keyspaces.Host().Admin().SettleMissing(ctx, q.Keyspace, property.Link)
		return ops.Finished{Notes: []string{"it had no link, so nothing was changed"}}, err
	}
	return ops.Finished{Notes: notes}, err
}

// Show implements ops.Links.
func (a Admin) Show(ctx context.Context, q ops.KeyspaceRequest) (ops.Link, error) {
	id, err := a.find(ctx, q.Keyspace)
	if err != nil || !a.linksAllowed() {
		return ops.Link{}, err
	}

	l, _, err := a.Keyspaces.ReadLink(ctx, id)
	if err != nil || l.State == linkwire.None {
		return ops.Link{}, err
	}

	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	r, _ := a.Manager().Report(ctx, id) // without it, there is no progress to show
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
	}, nil
}

// BeforeDelete implements ops.Links.
func (a Admin) BeforeDelete(ctx context.Context, name string) error {
	_, err := a.settle(ctx, name)
	if e, ok := errors.AsType[*flotilla.Error](err); ok && e.Code == flotilla.CodeConflict {
		return &flotilla.Error{
			Code:   flotilla.CodeUnsafe,
			Detail: "only --unsafe-force deletes it, because its source may stay fenced: " + e.Detail,
		}
	}
	return err
}

// BeforeSuspend implements ops.Links.
func (a Admin) BeforeSuspend(ctx context.Context, name string) error {
	id, unsettled := a.settle(ctx, name)
	if unsettled == nil || id == 0 {
		return unsettled
	}
	ctx, cancel := withHalfTheTime(ctx)
	defer cancel()
	if l, _, _ := a.Keyspaces.ReadLink(ctx, id); l.State == linkwire.Switching {
		return &flotilla.Error{Code: flotilla.CodeConflict, Detail: "a switch is under way: try again in a few seconds"}
	}
	return nil
}

// settle is Manager.Settle by name. It leaves an unknown name, and half of the time, to the
// operation that follows.
func (a Admin) settle(ctx context.Context, name string) (flotilla.GroupID, error) {
	id, known := a.Keyspaces.Host().View().Keyspace(name)
	if !known || !a.linksAllowed() {
		return 0, nil
	}
	ctx, cancel := withHalfTheTime(ctx)
	defer cancel()
	return id, a.Manager().Settle(ctx, id)
}

func withHalfTheTime(ctx context.Context) (context.Context, context.CancelFunc) {
	if deadline, ok := ctx.Deadline(); ok {
		return context.WithTimeout(ctx, time.Until(deadline)/2)
	}
	return context.WithCancel(ctx)
}
