package client

import (
	"context"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/selection"
	"flotilla/raft/wire"
)

// addGroupNames fills in the names of the named groups in a survey that p has made. They stay empty
// if p does not answer, or is too old to have any. A survey of selected keyspaces needs none.
func (c *Client) addGroupNames(ctx context.Context, p *peer, survey *Status) {
	if survey.Verdict == selection.Partial {
		return
	}
	names, _ := ops.AllGroupNames(ctx, onePeer{c, p})
	for i := range survey.Groups {
		survey.Groups[i].Name = names[survey.Groups[i].ID]
	}
}

// onePeer is an ops.Sender that asks one node, and only once.
type onePeer struct {
	client *Client
	peer   *peer
}

// Command implements ops.Sender.
func (o onePeer) Command(ctx context.Context, name string, request []byte) ([]byte, error) {
	q := &protocol.Request{Kind: protocol.KindCommand, Command: name, Value: request}
	r, _, err := o.client.try(ctx, o.peer, wire.MetadataGroup, q)
	if err == nil && (r.Kind != protocol.ReplyCommand || lacksCommand(&r)) {
		err = errUnexpected
	}
	return r.Value, err
}
