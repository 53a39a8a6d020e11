//go:build integration

package crossings

import (
	"cmp"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/certauth"
)

// crossingRead is an operation that changes nothing. ask returns what a node says of a keyspace
// that works, and what it should say.
type crossingRead struct {
	op  *ops.Op
	ask func(*crossing, *client.Client, *tenant) (got, want any, _ error)
}

// checkOneRead draws one after each step, so that they meet every state. If it has changed a
// property, the next step shows that.
func (w *crossing) checkOneRead() {
	working := filtered(w.tenants, w.works)
	if len(working) == 0 || w.rightsOnly {
		return
	}
	read := oneOf(w, crossingReads...)
	k := oneOf(w, working...)
	operator := w.operator()
	w.eventually(crossingElection, func() error {
		if err := w.noteLinks(); err != nil {
			return err
		}
		if got, want, err := read.ask(w, operator, k); err != nil || !reflect.DeepEqual(got, want) {
			return fmt.Errorf("%q for %s gives %v, want %v (%v)", read.op.Name, k.name, got, want, err)
		}
		return nil
	})
}

func (k *tenant) request() ops.KeyspaceRequest { return ops.KeyspaceRequest{Keyspace: k.name} }

var crossingReads = []crossingRead{
	{ops.Settings, func(w *crossing, c *client.Client, _ *tenant) (any, any, error) {
		settings, err := c.Settings(w.ctx())
		return settings["replication"], fmt.Sprint(w.view().Replication()), err
	}},
	{ops.Revocations, func(w *crossing, c *client.Client, _ *tenant) (any, any, error) {
		list, err := c.Revocations(w.ctx())
		return fmt.Sprint(filtered(list, revokes)), fmt.Sprint(filtered(w.view().Revocations(), revokes)), err
	}},
	{ops.ListRevokedNames.Op, func(w *crossing, c *client.Client, _ *tenant) (any, any, error) {
		names, err := ops.ListRevokedNames.Call(w.ctx(), c, ops.RevokedNamesRequest{})
		return names.Pages, w.view().ClusterAccess().RevokedNames, err
	}},
	{ops.ListKeyspaces, func(w *crossing, c *client.Client, k *tenant) (group, _ any, _ error) {
		list, err := c.Keyspaces(w.ctx())
		for _, listed := range list {
			if listed.Name == k.name {
				group = listed.Group
			}
		}
		return group, k.group, err
	}},
	{ops.ReadAccess, func(w *crossing, c *client.Client, k *tenant) (any, any, error) {
		a, err := c.KeyspaceAccess(w.ctx(), k.name)
		got := terms{open: a.Open, suspended: a.Suspended}
		for _, trusted := range a.Authorities {
			got.trusts[weightIf(trusted.Equal(w.cas[1].Certificate), 1)] = true
		}
		return got, k.terms, err
	}},
	{ops.KeyspaceSettings, func(w *crossing, c *client.Client, k *tenant) (any, any, error) {
		settings, err := c.KeyspaceSettings(w.ctx(), k.name)
		return settings["audit-writes"] == "on", w.view().AuditsWrites(k.group), err
	}},
	{ops.ShowKeyspace, func(w *crossing, c *client.Client, k *tenant) (any, any, error) {
		shown, _, err := c.ShowKeyspace(w.ctx(), k.name)
		return []any{shown.QuotaBytes, shown.Revision >= k.revision || k.suspended}, []any{k.quota, true}, err
	}},
	{ops.ExportStale, func(w *crossing, c *client.Client, k *tenant) (any, any, error) {
		revision, err := c.ExportRemains(w.ctx(), k.name, io.Discard)
		return revision, w.stored(k.group).head.Revision, err
	}},
	{ops.Hash, func(w *crossing, c *client.Client, k *tenant) (any, any, error) {
		h, err := c.HashKeyspace(w.ctx(), k.name)
		return h.Group, k.group, err
	}},
	{ops.BackupSettings, func(w *crossing, c *client.Client, _ *tenant) (any, any, error) {
		b, err := c.BackupSettings(w.ctx())
		return b.Equal(w.view().Backup()), true, err
	}},
	{ops.ShowLeftTimelines.Op, func(w *crossing, c *client.Client, _ *tenant) (any, any, error) {
		left, err := ops.ShowLeftTimelines.Call(w.ctx(), c, ops.None{})
		present := cmp.Or(w.view().Backup().Timeline, w.view().Identity.ClusterID.String())
		isPresent := func(l ops.LeftTimeline) bool { return l.AtPresentLocation && l.Timeline == present }
		return slices.ContainsFunc(left.Timelines, isPresent), false, err
	}},
	{ops.ListOrigins.Op, func(w *crossing, c *client.Client, k *tenant) (any, any, error) {
		all, err := ops.AllOrigins(w.ctx(), c, false)
		isListed := func(o ops.Origin) bool { return o.Name == k.name && o.Tenant == w.view().TenantOf(k.group) }
		return slices.ContainsFunc(all.Keyspaces, isListed), k.exists(), err
	}},
	{ops.ListGroupNames.Op, func(w *crossing, c *client.Client, k *tenant) (any, any, error) {
		names, err := ops.AllGroupNames(w.ctx(), c)
		return names[k.group], "", err // a keyspace is no named group
	}},
	{ops.ShowLastSettings.Op, func(w *crossing, c *client.Client, _ *tenant) (any, any, error) {
		b := w.view().Backup()
		last, err := ops.ShowLastSettings.Call(w.ctx(), c, ops.BackupLocation{URL: b.To, Endpoint: b.Endpoint})
		return last.KeepSeconds, b.KeepSeconds, err
	}},
	{ops.ShowHeartbeat.Op, func(w *crossing, c *client.Client, _ *tenant) (any, any, error) {
		heartbeat, err := ops.ShowHeartbeat.Call(w.ctx(), c, ops.BackupLocation{})
		return heartbeat.Beat != "" && w.view().Backup().IsZero(), false, err
	}},
	{ops.ShowUpgrade.Op, func(w *crossing, c *client.Client, _ *tenant) (any, any, error) {
		u, err := ops.ShowUpgrade.Call(w.ctx(), c, ops.None{})
		return u.Level, w.view().Level(), err
	}},
	{ops.Confirm.Op, func(w *crossing, c *client.Client, _ *tenant) (any, any, error) {
		r, err := ops.Confirm.Call(w.ctx(), c, ops.None{})
		return fmt.Sprint(filtered(r.Unconfirmed, func(id flotilla.NodeID) bool {
			return w.nodes[id] != listed
		})), fmt.Sprint(w.in(cutOff, down)), err
	}},
	{ops.ShowAccess.Op, func(w *crossing, c *client.Client, k *tenant) (any, any, error) {
		a, err := ops.ShowAccess.Call(w.ctx(), c, k.request())
		return a, ops.AccessSummary{Exists: true, Open: k.open, AuthOn: k.auth, AuthOff: !k.auth}, err
	}},
	{ops.HowToConnect.Op, func(w *crossing, c *client.Client, k *tenant) (any, any, error) {
		lines, err := ops.HowToConnect.Call(w.ctx(), c, ops.ConnectRequest{Keyspace: k.name})
		return strings.Contains(fmt.Sprint(lines), "keyspace resume "+k.name), k.suspended, err
	}},
	{ops.Describe.Op, func(w *crossing, c *client.Client, k *tenant) (any, any, error) {
		d, err := ops.Describe.Call(w.ctx(), c, ops.Declaration{Keyspaces: []ops.DeclaredKeyspace{{Name: k.name}}})
		if err != nil {
			return nil, nil, err
		}
		got := d.Keyspaces[0]
		return []any{got.Group, got.Quota, got.Open, got.Suspended}, []any{k.group, k.quota, k.open, k.suspended}, nil
	}},
	{ops.ShowPast.Op, func(w *crossing, c *client.Client, k *tenant) (any, any, error) {
		pasts, err := ops.ShowPast.Call(w.ctx(), c, ops.PastRequest{Keyspaces: []string{k.name}})
		return len(pasts.Keyspaces), 0, err
	}},
	{ops.Diagnose.Op, func(w *crossing, c *client.Client, k *tenant) (any, any, error) {
		d, err := ops.Diagnose.Call(w.ctx(), c, k.request())
		return d.Space.Revision, w.stored(k.group).head.Revision, err
	}},
	{ops.DebugBundle.Op, func(w *crossing, c *client.Client, _ *tenant) (any, any, error) {
		index, err := ops.DebugBundle.Call(w.ctx(), c, ops.BundleRequest{})
		return len(index.Nodes), len(w.in(up, cutOff, down, listed)), err
	}},
	{ops.ShowLink.Op, func(w *crossing, c *client.Client, k *tenant) (any, any, error) {
		l, err := ops.ShowLink.Call(w.ctx(), c, k.request())
		return []bool{l.State != "" && l.State != "switched", l.State == "switched"}, []bool{k.follows, k.switched}, err
	}},
}

// revokes reports whether r is a revocation, and no binding of a CA that the catalog keeps
// among those.
func revokes(r catalog.Revocation) bool { return !certauth.IsRecord(r) }
