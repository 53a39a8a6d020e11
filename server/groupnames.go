package server

import (
	"context"

	"flotilla/internal/admin/ops"
)

// listGroupNames does not catch up with group 0, because a status needs no quorum.
func listGroupNames(_ context.Context, t *task, q ops.GroupNamesRequest) (reply ops.GroupNames, _ error) {
	for g := range t.host().View().Live() {
		if g.PlainName == "" || g.ID <= q.After {
			continue
		}
		if len(reply.Groups) == ops.GroupNamesPerReply {
			reply.More = true
			break
		}
		reply.Groups = append(reply.Groups, ops.GroupName{Group: g.ID, Name: g.PlainName})
	}
	return reply, nil
}
