package client

import (
	"bytes"
	"testing"

	"flotilla/client/protocol"
	"flotilla/internal/status/selection"
)

// A node of release 0.8 closes the connection on a request that has a selection.
func TestOnlyNewNodesGetASelection(t *testing.T) {
	ctx := selection.With(t.Context(), selection.Names("a"))
	list := protocol.Keyspace{Op: protocol.KeyspaceList}
	for _, q := range []protocol.Request{
		{Kind: protocol.KindStatus},
		{Kind: protocol.KindReport},
		{Kind: protocol.KindSurvey},
		{Kind: protocol.KindKeyspace, Keyspace: list},
		{Kind: protocol.KindKeyspace, Keyspace: list, Seen: protocol.Seen{Name: "a", Tenant: 1}},
	} {
		plain := protocol.AppendRequest(nil, &q)
		setSelection(ctx, &q, protocol.VersionStages)
		var got protocol.Request
		err := protocol.DecodeRequest(protocol.AppendRequest(nil, &q), &got)
		if err != nil || !bytes.Equal(got.Selection, selection.Encoded(ctx)) || got.Seen != q.Seen {
			t.Errorf("a new node reads %+v, %v", got, err)
		}

		setSelection(ctx, &q, protocol.VersionSeen)
		if !bytes.Equal(protocol.AppendRequest(nil, &q), plain) {
			t.Errorf("the next try sends %+v to an old node", q)
		}
	}
}
