package connect

import (
	"context"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/preflight"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// Guard asks all nodes in reach, and returns the verdict of rule. A command calls it before it
// shows what it will give up, and again before the change. It then makes the change through
// Client.WithoutPreflight.
//
// A nil rule asks nobody. The time does not count towards --timeout. keyspaces is as for
// preflight.Check.
func (c Connection) Guard(rule preflight.Rule, keyspaces ...string) error {
	if rule == nil {
		return nil
	}
	return preflight.Check(c.BaseCtx, c.Client, rule, keyspaces...)
}

// ConfirmGuarded is ConfirmAndRun for a change that Guard has allowed under rule. It asks again
// once the user has confirmed, and starts the timeout of do only after that. do gets a client that
// does not ask once more.
func (c Connection) ConfirmGuarded(
	sh *shell.Shell,
	l shell.Loss,
	rule preflight.Rule,
	do func(context.Context, *client.Client) error,
) error {
	return sh.ConfirmAndRun(c.BaseCtx, l, func() error {
		if err := c.Guard(rule); err != nil {
			return err
		}
		ctx, cancel := c.OperationContext()
		defer cancel()
		return do(ctx, c.WithoutPreflight())
	})
}

// IfConfigured is for a command that needs no cluster, but should ask one if it can. It returns the
// configuration of a client for the endpoints that s names, and for the addresses in more. It
// returns nil if there is no certificate or no address.
func IfConfigured(s *cmdline.Settings, more []string) (*client.Config, error) {
	endpoints, dir := s.Addresses("endpoints"), s.Text("tls-dir")
	if err := s.Err(); err != nil {
		return nil, err
	}
	if devEndpoints, devDir, err := findCluster(endpoints, dir); err == nil {
		endpoints, dir = devEndpoints, devDir
	}
	endpoints = append(endpoints, more...)
	if dir == "" || len(endpoints) == 0 {
		return nil, nil
	}

	credentials, err := pki.LoadClient(dir, "")
	if err != nil {
		return nil, nil // The settings may be left from the lost cluster.
	}
	tls := pki.NewSource(credentials).DialNode(pki.ClientProtocol, wire.NoNode)
	return &client.Config{Endpoints: endpoints, TLS: tls}, nil
}
