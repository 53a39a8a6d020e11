package client

import (
	"context"
	"strings"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
)

// Settings returns the settings of the cluster by name, as Set takes them. It sees every change
// that was acknowledged before the call.
func (c *Client) Settings(ctx context.Context) (map[string]string, error) {
	r, err := c.read(ctx, nil, &protocol.Request{
		Kind:  protocol.KindAdmin,
		Admin: protocol.Admin{Op: protocol.OpSettings},
	})
	if err != nil {
		return nil, noEffectError(protocol.OpSettings.Action(), nil, err)
	}
	return parseSettings(r.Text), nil
}

// Set changes a setting of the cluster: compaction, replication, leader-zones, replace-after,
// maintenance or balance. docs/reference/placement.md has their values. A wrong name or value is
// ErrUsage, and one that the present nodes cannot meet is ErrPrecondition. It needs every node to
// run a version after 0.2, and older ones cannot take part afterwards.
func (c *Client) Set(ctx context.Context, name, value string) error {
	text, err := settingText(protocol.OpSet.Action(), name, value)
	if err == nil {
		err = c.adminChange(ctx, protocol.Admin{Op: protocol.OpSet, Text: text})
	}
	return plainUsage(err)
}

// KeyspaceSettings is Settings for one keyspace. If there is none of that name, the error is
// ErrNotFound.
func (c *Client) KeyspaceSettings(ctx context.Context, keyspace string) (map[string]string, error) {
	op := ops.KeyspaceSettings.Action
	r, err := c.read(ctx, nil, &protocol.Request{
		Kind:     protocol.KindKeyspace,
		Keyspace: protocol.Keyspace{Op: protocol.KeyspaceSettings, Name: keyspace},
	})
	if err != nil {
		return nil, aboutKeyspace(keyspace, noEffectError(op, nil, err))
	}
	if err := keyspaceOutcome(op, keyspace, &r); err != nil {
		return nil, err
	}
	return parseSettings(r.Text), nil
}

// SetKeyspace is Set for one keyspace, which has the settings compaction, replication,
// leader-zones, read-replicas and audit-writes.
func (c *Client) SetKeyspace(ctx context.Context, keyspace, name, value string) error {
	text, err := settingText(ops.SetKeyspace.Action, name, value)
	if err != nil {
		return err
	}
	q := protocol.Request{
		Kind:     protocol.KindKeyspace,
		Keyspace: protocol.Keyspace{Op: protocol.KeyspaceSet, Name: keyspace},
		Value:    []byte(text),
	}
	_, err = c.sendKeyspaceChange(ctx, &q)
	return err
}

// settingText encodes a setting as NAME=VALUE. It refuses a name or a value that would not arrive
// unchanged.
func settingText(op, name, value string) (string, error) {
	text := name + "=" + value
	if len(text) > protocol.MaxTextBytes || strings.Contains(name, "=") {
		return "", &Error{
			Op: op,
			Problem: protocol.Problem{
				Code:  "bad_request",
				Class: protocol.ClassUsage,
				Message: "the setting's name is " +
					"unknown, or its value is too long",
			},
		}
	}
	return text, nil
}

func parseSettings(text string) map[string]string {
	settings := map[string]string{}
	for line := range strings.Lines(text) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		settings[name] = value
	}
	return settings
}
