//go:build integration

package crossings

import (
	"bytes"
	"context"
	"slices"

	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/server/etcd/etcdtest"
)

// The kinds of orders that the command line sends.
const (
	restoreOrder   = "restore"
	restoreKVOrder = "restore-kv"
	discardOrder   = "discard"
	raiseOrder     = "raise"
	switchOrder    = "switch"
	finishOrder    = "finish"
)

// sentCommand is an order that the command line has sent to a cluster. If such an order is delayed,
// its sender gives it again. So a delayed order arrives just like a repeated one.
type sentCommand struct {
	kind string
	to   *etcdtest.Cluster
	// deliver sends the order once more. Its effect is left to the checks of the model.
	deliver func(context.Context, *client.Client)
}

func (w *crossing) logCommand(kind string, deliver func(context.Context, *client.Client)) {
	w.orders.mu.Lock()
	defer w.orders.mu.Unlock()
	w.orders.commands = append(w.orders.commands, sentCommand{kind, w.cluster, deliver})
}

// logRestore logs the order with which a recovery has restored g from the backup, if it has.
func (w *crossing) logRestore(g ops.GroupRecovery) {
	if g.From != ops.FromBackup || !g.Done || g.Successor == 0 {
		return
	}
	if g.Keyspace == "" {
		w.logRestoreOfKV(g)
		return
	}

	var state bytes.Buffer
	w.awaitQuorum(g.Keyspace, g.Successor)
	w.must(w.machine(g.Successor).WriteState(&state))
	options := client.RestoreOptions{State: true, Replace: true, Recover: true, For: g.LostState()}
	w.logCommand(restoreOrder, func(ctx context.Context, c *client.Client) {
		_, err := c.RestoreKeyspace(ctx, g.Keyspace, bytes.NewReader(state.Bytes()), options)
		if err == nil {
			w.failf("a late order for %+v has restored %s", options.For, g.Keyspace)
		}
	})
}

func (w *crossing) logRestoreOfKV(g ops.GroupRecovery) {
	q := ops.SavedGroup{Group: g.Group, For: g.LostState()}
	w.logCommand(restoreKVOrder, func(ctx context.Context, c *client.Client) {
		if _, err := ops.RestoreGroup.Call(ctx, c, q); err == nil {
			w.failf("a late order for %+v has restored kv", q.For)
		}
	})
}

// logRivalOrders logs the orders with which another run of the recovery could have done away with
// the groups that this run has brought back in place. Only such an order can do harm: a repeated
// one finds its group deleted. planned has the groups as they were before the recovery.
func (w *crossing) logRivalOrders(planned, outcome []ops.GroupRecovery) {
	for _, g := range planned {
		isBackInPlace := slices.ContainsFunc(outcome, func(now ops.GroupRecovery) bool {
			return now.Group == g.Group && now.Done && now.From == ops.FromSurvivor
		})
		switch {
		case !isBackInPlace || g.Done || g.LastTerm == 0:
			// The group may still be in the planned state, or return to it by losing all replicas.
		case g.Keyspace == "":
			w.logRestoreOfKV(g)
		default:
			w.logCommand(discardOrder, func(ctx context.Context, c *client.Client) {
				name := w.view().NameOf(g.Group)
				_, err := ops.DiscardLost.Call(ctx, c, g.LostState())
				if err == nil && looksReplaced(name, g.Group) {
					w.failf("a late order has discarded %s", name)
				}
			})
		}
	}
}

// loggingClient is an operator's client that logs its orders.
type loggingClient struct {
	*client.Client
	w *crossing
}

func (w *crossing) loggingOperator() loggingClient { return loggingClient{w.operator(), w} }

// Command implements ops.Sender.
func (l loggingClient) Command(ctx context.Context, name string, request []byte) ([]byte, error) {
	reply, err := l.Client.Command(ctx, name, request)
	switch name {
	case ops.Switch.Name, ops.Promote.Name:
		l.w.logSwitch(name, bytes.Clone(request))
	case ops.Finish.Name:
		l.w.logFinish(mustValue(ops.Finish.DecodeRequest(request)))
	case ops.RaiseRevision.Name:
		// After a refusal, the order is still due and so is never late.
		if err == nil {
			l.w.logRaise(mustValue(ops.RaiseRevision.DecodeRequest(request)))
		}
	}
	return reply, err
}

// logRaise logs an order to raise a revision. The model lets revisions rise at any time, so the
// delivery itself checks that this one stays.
func (w *crossing) logRaise(lost ops.LostSuccessor) {
	w.logCommand(raiseOrder, func(ctx context.Context, c *client.Client) {
		k := w.tenant(lost.Keyspace)
		// The revision of a standby moves with its source.
		if !w.works(k) || k.follows {
			_, _ = ops.RaiseRevision.Call(ctx, c, lost)
			return
		}
		_, before := w.machine(k.group).Latest()
		_, _ = ops.RaiseRevision.Call(ctx, c, lost)
		if _, after := w.machine(k.group).Latest(); before > lost.Revision && after != before {
			w.failf("a late order has raised %s from revision %d to %d", k.name, before, after)
		}
	})
}

// logFinish logs an order to end a link. One that names no group means whatever keyspace has
// the name when it arrives.
func (w *crossing) logFinish(q ops.FinishRequest) {
	if q.For == 0 {
		return
	}
	w.logCommand(finishOrder, func(ctx context.Context, c *client.Client) {
		// The order is not late while the copy that it names still has its link.
		k := w.tenant(q.Keyspace)
		if k.group == q.For && k.hasLink() {
			return
		}
		group, _ := w.view().Keyspace(q.Keyspace)
		if _, err := ops.Finish.Call(ctx, c, q); err == nil && group != q.For {
			w.failf("a late order for group %d has finished group %d of %s", q.For, group, q.Keyspace)
		}
	})
}

// logSwitch logs an order to switch. One that follows no dry run was planned for no state,
// and means whatever keyspace has the name when it arrives.
func (w *crossing) logSwitch(command string, request []byte) {
	q := mustValue(ops.Switch.DecodeRequest(request))
	if q.For == 0 {
		return
	}
	w.logCommand(switchOrder, func(ctx context.Context, c *client.Client) {
		// The order is not late while the copy that was checked still follows.
		k := w.tenant(q.Keyspace)
		if k.group != q.For || !k.follows {
			_, _ = c.Command(ctx, command, request)
		}
	})
}

// deliverLateCommands repeats the orders that each site's present cluster was sent, at its first
// node that is up.
func (w *crossing) deliverLateCommands() {
	w.orders.mu.Lock()
	commands := slices.Clone(w.orders.commands)
	w.orders.mu.Unlock()
	for _, site := range filtered(w.sites, (*crossing).runs) {
		for _, c := range filtered(commands, func(c sentCommand) bool { return c.to == site.cluster }) {
			c.deliver(w.within(2*crossingElection), site.operatorAt(site.in(up)[0]))
		}
	}
}
