package server

import (
	"cmp"
	"context"
	"slices"

	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
)

func listOrigins(ctx context.Context, t *task, q ops.OriginsRequest) (ops.Origins, error) {
	// Settings is called only because it brings this node's catalog up to date.
	if _, err := t.host().Admin().Settings(ctx); err != nil {
		return ops.Origins{}, err
	}
	view := t.host().View()
	var all []ops.Origin
	for g := range view.Live() {
		if g.Name != "" {
			all = append(all, ops.OriginOf(g, view.Identity.ClusterID))
		}
	}
	// A copy that is still being made will outlast its source too.
	for _, i := range view.Imports {
		if p := i.Provenance; p.Tenant != 0 {
			all = append(all, ops.Origin{Group: i.ID, Name: i.Name, OwnName: i.Name, CopyOf: p.Sources(nil, 0)})
		}
	}

	all = slices.DeleteFunc(all, func(o ops.Origin) bool {
		return o.Group <= q.After || (q.OnlyCopies && len(o.CopyOf) == 0)
	})
	slices.SortFunc(all, func(a, b ops.Origin) int { return cmp.Compare(a.Group, b.Group) })
	return ops.Origins{
		Keyspaces: all[:min(len(all), ops.OriginsPerReply)],
		More:      len(all) > ops.OriginsPerReply,
		Recorded:  view.Level() >= level.Version10,
	}, nil
}
