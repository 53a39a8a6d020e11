package server

import (
	"cmp"
	"context"
	"slices"

	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/inside"
)

func listOrigins(ctx context.Context, t *task, q ops.OriginsRequest) (ops.Origins, error) {
	if err := inside.CatchUp(ctx, t.host().Host, catalogsync.BestEffort); err != nil {
		return ops.Origins{}, err
	}
	view := t.host().View()
	all := slices.DeleteFunc(ops.OriginsIn(view), func(o ops.Origin) bool {
		return o.Group <= q.After || (q.OnlyCopies && len(o.CopyOf) == 0)
	})
	slices.SortFunc(all, func(a, b ops.Origin) int { return cmp.Compare(a.Group, b.Group) })
	reply := ops.Origins{
		Keyspaces: all[:min(len(all), ops.OriginsPerReply)],
		More:      len(all) > ops.OriginsPerReply,
		Recorded:  true,
	}
	if q.After == 0 {
		reply.Followers, reply.RecordsFollowers = view.Followers(), view.Level() >= level.Version11
	}
	return reply, nil
}
