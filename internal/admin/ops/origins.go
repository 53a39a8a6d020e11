package ops

import (
	"context"

	"flotilla/catalog"
	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
)

// ListOrigins says whose data each keyspace has. With it, a deletion and a purge find the copies of
// a tenant.
var ListOrigins = NewCommand[OriginsRequest, Origins](Op{
	Name:   "keyspace delete --origins",
	Action: "look for copies",
	Rights: Admins,
	Retry:  Read,
	Audit:  Quiet,
})

// OriginsRequest asks for the keyspaces with a group id above After. OnlyCopies leaves out those
// that have no other tenant's data.
type OriginsRequest struct {
	After      wire.GroupID
	OnlyCopies bool
}

// Origins is the reply of ListOrigins.
type Origins struct {
	// Keyspaces is sorted by group. More says that further ones follow.
	Keyspaces []Origin `max:"groups"`
	More      bool
	// Recorded is false below upgrade level 10, where a copy looks like any other keyspace. Only a
	// backup or a node of version 0.10 can report that.
	Recorded bool
	// Followers are the other clusters that have copied keyspaces. Only the first reply has them.
	// RecordsFollowers is false below upgrade level 11.
	Followers        []catalog.Follower `max:"followers" record:",optional"`
	RecordsFollowers bool               `record:",optional"`
}

// OriginsPerReply keeps a reply with the longest names and lists below MaxReplyBytes.
const OriginsPerReply = 1000

// Origin says whose data a keyspace has.
type Origin struct {
	Group wire.GroupID
	// Name is what the keyspace is called now, and OwnName the name under which the backup has it.
	Name, OwnName string `max:"name"`
	// Tenant and Lineage are 0 if they are not known, as for an import that is still under way.
	Tenant, Lineage uint64
	CopyOf          []uint64 `max:"copies"`
	Deleted         bool
	// UntracedAt is catalog.Group.UntracedAt.
	UntracedAt wire.GroupID `record:",optional"`
}

// OriginOf returns the Origin of the keyspace g in the given cluster.
func OriginOf(g *catalog.Group, cluster wire.ClusterID) Origin {
	return Origin{
		Group:   g.ID,
		Name:    g.Name,
		OwnName: g.OwnName(),
		Tenant:  g.TenantID(cluster),
		Lineage: g.LineageID(cluster),
		CopyOf:  g.CopyOf,
		Deleted: g.Stage() == stage.Deleting,

		UntracedAt: g.UntracedAt,
	}
}

// OriginsIn returns the Origin of each keyspace in v, in no order.
func OriginsIn(v *catalog.View) (all []Origin) {
	for g := range v.Live() {
		if g.Name != "" {
			all = append(all, OriginOf(g, v.Identity.ClusterID))
		}
	}
	// A copy that is still being made will outlast its source too.
	for _, i := range v.Imports {
		o := Origin{Group: i.ID, Name: i.Name, OwnName: i.Name}
		if p := i.Provenance; p.Tenant != 0 {
			o.CopyOf = p.Sources(nil, 0)
			all = append(all, o)
		} else if p.IsUntraced() && i.Name != "" && !stage.MayBeTemporary(i.Name) {
			o.UntracedAt = i.ID
			all = append(all, o)
		}
	}
	return all
}

// AllOrigins calls ListOrigins until it has all keyspaces.
func AllOrigins(ctx context.Context, c Sender, onlyCopies bool) (all Origins, _ error) {
	op, q := ListOrigins, OriginsRequest{OnlyCopies: onlyCopies}
	for {
		page, err := op.Call(ctx, c, q)
		if err != nil {
			return Origins{}, err
		}
		all.Keyspaces, all.Recorded = append(all.Keyspaces, page.Keyspaces...), page.Recorded
		if q.After == 0 {
			all.Followers, all.RecordsFollowers = page.Followers, page.RecordsFollowers
		}
		if !page.More || len(page.Keyspaces) == 0 {
			return all, nil
		}
		q.After = page.Keyspaces[len(page.Keyspaces)-1].Group
	}
}
