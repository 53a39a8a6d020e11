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
const restoreOrder, switchOrder = "restore", "switch"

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
		w.logCommand(restoreOrder, func(ctx context.Context, c *client.Client) {
			_, _ = ops.RestoreGroup.Call(ctx, c, ops.SavedGroup{Group: g.Group})
		})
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

// switchLogger is an operator's client that logs its orders to switch.
type switchLogger struct {
	*client.Client
	w *crossing
}

func (w *crossing) switcher() switchLogger { return switchLogger{w.operator(), w} }

// Command implements ops.Sender.
func (s switchLogger) Command(ctx context.Context, name string, request []byte) ([]byte, error) {
	if name == ops.Switch.Name || name == ops.Promote.Name {
		s.w.logSwitch(name, bytes.Clone(request))
	}
	return s.Client.Command(ctx, name, request)
}

// logSwitch logs an order to switch. One that follows no dry run at level 6 was planned for no
// state, and means whatever keyspace has the name when it arrives.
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
