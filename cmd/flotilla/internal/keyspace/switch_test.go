package keyspace

import (
	"context"
	"errors"
	"testing"

	"flotilla/client"
	"flotilla/internal/admin/ops"
)

// linkReply answers every command as ShowLink.
type linkReply struct {
	link ops.Link
	err  error
}

func (r linkReply) Command(context.Context, string, []byte) ([]byte, error) {
	if r.err != nil {
		return nil, r.err
	}
	return ops.ShowLink.EncodeReply(r.link)
}

func TestAnOrderNamesNoGroupOnlyIfTheClusterNamesNone(t *testing.T) {
	for _, reply := range []linkReply{{link: ops.Link{Group: 7}}, {}, {err: client.ErrUnavailable}} {
		group, err := linkedGroup(t.Context(), reply, "shop")
		if group != reply.link.Group || !errors.Is(err, reply.err) {
			t.Errorf("after the reply %+v: group %d, %v", reply, group, err)
		}
	}
}
