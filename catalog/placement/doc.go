// Package placement decides which nodes replicate which group, and how a group gets there
// (internal/host/steward/DESIGN.md#automatic-membership). Its rules are pure functions of the
// catalog, so a new leader continues where the old one stopped. steward.Decide calls them.
//
// A replica reaches a node in three steps:
//   - Plan (plan.go): the leader of group 0 chooses the wanted members of each group and writes
//     them to the catalog. PlanBulk does so for hundreds of groups at once.
//   - Next (next.go): the leader of each group changes its membership towards the wanted one and
//     reports each change.
//   - Replicas (replicas.go): each node creates and destroys replicas to match the reported
//     memberships.
//
// members.go chooses the members of one group by zones and numbers, and conditions.go says which
// nodes are down or dead (internal/host/steward/DESIGN.md#zones-and-dead-nodes). load.go turns the
// readings of the nodes into weights, and rebalance.go moves replicas and leaders by them
// (internal/host/steward/DESIGN.md#balancing-by-load). The first members of a new group come from a
// Chooser, and those of a new cluster from package bootstrap.
//
// The rules guarantee:
//   - A step changes at most one voter, and applies only to the membership that it was decided on.
//   - A member that lost its disk is removed before it is added again.
//   - A replica is created only after the change that adds it was reported.
//   - A new voter is a learner first.
//   - An unwanted voter is removed only when all wanted voters vote and the remaining ones have
//     a quorum.
//   - Once nothing moves, each group's voters are spread over the zones as evenly as the
//     nodes allow.
//   - Planning converges: in the end Plan returns nothing, and under a constant load neither does
//     rebalancing (Relieve).
package placement
