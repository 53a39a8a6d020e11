package client

import (
	"context"
	"strings"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
)

// Settings returns the settings of the cluster, as a map from name to value. The values have the
// form that Set accepts. The result includes every change that was acknowledged before the call.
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

// Set changes a setting of the cluster. docs/reference/settings.md has the names and values.
//
// Set returns ErrUsage for a wrong name or value, and ErrPrecondition for a value that the present
// nodes cannot meet.
func (c *Client) Set(ctx context.Context, name, value string) error {
	text, err := settingText(protocol.OpSet.Action(), name, value)
	if err == nil {
		err = c.adminChange(ctx, protocol.Admin{Op: protocol.OpSet, Text: text})
	}
	// For a usage error, report the node's own message, without the general hint.
	return plainUsage(err)
}

// KeyspaceSettings is like Settings, for one keyspace. It returns ErrNotFound if there is no
// keyspace of that name.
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

// SetKeyspace is like Set, for one keyspace.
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

// settingText encodes a setting as NAME=VALUE. It fails if the text is too long for the protocol,
// or if name contains "=", where the node would split the text. op names the operation in
// the error.
func settingText(op, name, value string) (string, error) {
	text := name + "=" + value
	if len(text) > protocol.MaxTextBytes || strings.Contains(name, "=") {
		return "", &Error{
			Op:    op,
			Code:  "bad_request",
			Class: protocol.ClassUsage,
			Message: "the setting's name is " +
				"unknown, or its value is too long",
		}
	}
	return text, nil
}

// parseSettings parses lines of the form NAME=VALUE.
func parseSettings(text string) map[string]string {
	settings := map[string]string{}
	for line := range strings.Lines(text) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		settings[name] = value
	}
	return settings
}
