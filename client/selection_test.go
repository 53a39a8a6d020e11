package client

import (
	"bytes"
	"testing"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/selection"
)

func TestRequestsForStatusCarryASelection(t *testing.T) {
	ctx := selection.With(t.Context(), selection.Names("a"))
	list := protocol.Keyspace{Op: protocol.KeyspaceList}
	for _, q := range []protocol.Request{
		{Kind: protocol.KindStatus},
		{Kind: protocol.KindReport},
		{Kind: protocol.KindSurvey},
		{Kind: protocol.KindKeyspace, Keyspace: list},
		{Kind: protocol.KindKeyspace, Keyspace: list, Seen: protocol.Seen{Name: "a", Tenant: 1}},
	} {
		q.Selection = selection.Encoded(ctx)
		var got protocol.Request
		err := protocol.DecodeRequest(protocol.AppendRequest(nil, &q), &got)
		if err != nil || !bytes.Equal(got.Selection, selection.Encoded(ctx)) || got.Seen != q.Seen {
			t.Errorf("a node reads %+v, %v", got, err)
		}
	}
}
