package kept

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/stage"
	"flotilla/raft/quorum"
	"flotilla/raft/wire"
)

// worstFirst orders the standings.
var worstFirst = []ops.AsideStatus{
	ops.AsideUnknown,
	ops.AsideNoReplica,
	ops.AsideReplaced,
	ops.AsideUnchecked,
	ops.AsideDeleted,
	ops.AsideContinued,
}

// CompareStatuses orders a before b if it is worse.
func CompareStatuses(a, b ops.AsideStatus) int {
	return cmp.Compare(slices.Index(worstFirst, a), slices.Index(worstFirst, b))
}

// TenantName returns the name of the keyspace g without the suffix that a replacement or a pending
// deletion has added.
func TenantName(g ops.AsideGroup) string {
	if guessed, stem := stage.Guess(g.Keyspace, g.ID); guessed.HasLostName() {
		return stem
	}
	return g.Keyspace
}

// cluster judges kept groups by the node's present catalog. It asks no peer, so it also works
// without a quorum. In doubt it chooses the worse status, which costs the operator only a look.
type cluster struct {
	// now is nil for a stopped node without a catalog.
	now *catalog.View
	// hasKeyspaces is false for a program without keyspaces.
	hasKeyspaces bool
	// tenants has the tenant ids of the live keyspaces. It is made when it is first needed.
	tenants map[uint64]bool
}

func newCluster(cfg *Config) *cluster { return &cluster{now: cfg.View(), hasKeyspaces: cfg.Keyspaces} }

// describe returns e as an operator sees it.
func (c *cluster) describe(e *entry) ops.Aside {
	item := ops.Aside{Path: e.path, Kind: e.kind, Reason: string(e.folder.Why), Stamp: e.stamp}
	if c.now != nil {
		item.Node = c.now.Identity.NodeID
	}
	if e.contents == nil {
		item.Problem = "it is still being read"
		return item
	}
	item.Bytes = e.contents.bytes
	if err := e.contents.problem; err != nil {
		item.Problem = err.Error()
	}

	for _, held := range e.contents.groups {
		if e.kind == ops.AsideForeign && !c.madeForeignFile(e.path) {
			item.Groups = append(item.Groups, ops.AsideGroup{ID: held.id, Status: ops.AsideUnknown})
			continue
		}
		item.Groups = append(item.Groups, c.judge(held, e.contents.catalog))
	}
	slices.SortStableFunc(item.Groups, func(a, b ops.AsideGroup) int {
		return CompareStatuses(a.Status, b.Status)
	})
	return item
}

// madeForeignFile reports whether the name of a foreign file shows that it is from this cluster.
func (c *cluster) madeForeignFile(path string) bool {
	return c.now != nil && strings.Contains(path, c.now.Identity.ClusterID.String())
}

// judge names a group of a folder, and gives its status. then is the folder's catalog, or nil.
func (c *cluster) judge(held heldGroup, then *catalog.View) ops.AsideGroup {
	g := ops.AsideGroup{ID: held.id}
	was, wasListed := liveGroup(then, held.id)
	is, isListed := liveGroup(c.now, held.id)
	isStray := isStrayIn(then, held)
	switch {
	case wasListed:
		g.Keyspace = was.Name
	case isListed && !isStray && (is.Name != "" || !held.hasKeyspaceFile):
		g.Keyspace = is.Name
	case c.hasKeyspaces:
		// No catalog tells what the group is. Package salvage saves a keyspace under this name.
		g.Keyspace = fmt.Sprint("group-", held.id)
	}

	switch {
	case c.now == nil:
		g.Status = ops.AsideUnchecked
	case wasListed:
		g.Status = c.statusSince(then, &was)
	case isStray:
		g.Status = ops.AsideUnknown
	default:
		g.Status = c.statusByID(held.id)
	}
	return g
}

// isStrayIn reports whether held is a state without a log, of a group that the catalog then has
// never heard of. That catalog was free to give the id to another tenant, so the id tells nothing.
func isStrayIn(then *catalog.View, held heldGroup) bool {
	if then == nil || held.hasCommands {
		return false
	}
	_, isNamed := then.FindGroup(held.id)
	_, isImported := then.FindImport(held.id)
	return !isNamed && !isImported
}

func liveGroup(view *catalog.View, id wire.GroupID) (catalog.Group, bool) {
	if view == nil {
		return catalog.Group{}, false
	}
	g, found := view.FindGroup(id)
	return g, found && !g.Deleted
}

// statusByID judges a group by its id alone. That id may have meant another group.
func (c *cluster) statusByID(id wire.GroupID) ops.AsideStatus {
	is, found := c.now.FindGroup(id)
	switch {
	case !found:
		return ops.AsideUnknown
	case !is.Deleted && !c.hasReplica(&is):
		return ops.AsideNoReplica
	}
	return ops.AsideUnchecked
}

// statusSince judges the group was of the earlier catalog then.
func (c *cluster) statusSince(then *catalog.View, was *catalog.Group) ops.AsideStatus {
	is, found := c.now.FindGroup(was.ID)
	sameID := then.Identity.ClusterID == c.now.Identity.ClusterID
	// A cluster that is founded again has the same id, and gives out the same group ids. So an id
	// counts only if the catalogs share a disk, or if the groups agree in all that identifies them.
	related := sameID && sharesDisk(then, c.now)
	looksAlike := sameID && is.Tenant == was.Tenant && is.Kind == was.Kind && (is.Tenant != 0 || is.Name == was.Name)
	goesOn := found && !is.Deleted && (related || looksAlike)

	switch {
	case !goesOn && c.hasTenant(was.TenantID(then.Identity.ClusterID)):
		// A restore keeps the tenant id, under another group or in another cluster.
		return ops.AsideReplaced
	case !goesOn && is.Deleted && related:
		return ops.AsideDeleted
	case !goesOn:
		return ops.AsideUnknown
	case !c.hasReplica(&is):
		return ops.AsideNoReplica
	case is.Stage().IsSetAside() || c.lostMajority(then, was, &is):
		return ops.AsideReplaced
	}
	return ops.AsideContinued
}

// sharesDisk reports whether two catalogs know some node by the same data directory.
func sharesDisk(then, now *catalog.View) bool {
	return slices.ContainsFunc(then.Topology.Nodes, func(was catalog.Node) bool {
		is, _ := now.Topology.Find(was.ID)
		return was.Generation != 0 && was.Generation == is.Generation
	})
}

func (c *cluster) hasTenant(id uint64) bool {
	if c.tenants == nil {
		c.tenants = map[uint64]bool{}
		for g := range c.now.Live() {
			if g.Name != "" {
				c.tenants[g.TenantID(c.now.Identity.ClusterID)] = true
			}
		}
	}
	return c.tenants[id]
}

// hasReplica reports whether any member of g still has its replica.
func (c *cluster) hasReplica(g *catalog.Group) bool {
	return slices.ContainsFunc(g.Members.Members(), func(id wire.NodeID) bool { return c.hosts(g, id) })
}

func (c *cluster) hosts(g *catalog.Group, id wire.NodeID) bool {
	node, _ := c.now.Topology.Find(id)
	return g.Hosted(id) && node.State != catalog.NodeRemoved
}

// lostMajority reports whether the voters that no longer have their replica of then are a majority.
// They may have acknowledged a write that reached no other voter.
//
// A recovery leaves no record in a group's row, but it always follows such a loss. Replicas that
// were replaced one by one look the same, although they have lost nothing.
func (c *cluster) lostMajority(then *catalog.View, was, is *catalog.Group) bool {
	for _, voters := range [][]wire.NodeID{was.Members.Voters, was.Members.Outgoing} {
		lost := 0
		for _, id := range voters {
			before, _ := then.Topology.Find(id)
			after, _ := c.now.Topology.Find(id)
			isSetAside := id == then.Identity.NodeID
			isSameReplica := before.Generation == after.Generation && was.SinceOf(id) == is.SinceOf(id)
			if isSetAside || !isSameReplica || !c.hosts(is, id) {
				lost++
			}
		}
		if len(voters) > 0 && lost >= quorum.Size(len(voters)) {
			return true
		}
	}
	return false
}
