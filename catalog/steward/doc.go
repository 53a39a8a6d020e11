// Package steward makes a node match the catalog (ADR 0006). On every node it creates and removes replicas and takes the next
// membership step of each group that the node leads. On the leader of group 0 it also plans placements.
//
//   - decide.go: Decide lists all that a node has to do now, by the rules of package placement. Which replicas the node holds
//     is decided by placement.Replicas.
//   - agenda.go: which groups Decide looks at: those that changed or are unfinished.
//   - task.go, steward.go: tasks, and the loop that runs them.
//   - admin.go, create.go, import.go, found.go, keyspace.go, restore.go, settings.go: administrative commands.
//   - dryrun.go: their checks alone, for a dry run.
//   - binding.go: keeping clients with their keyspace when trust changes or a keyspace is deleted.
//   - absences.go: which nodes are down, and for how long. zone.go: telling the cluster this node's zone.
//   - probation.go: which nodes keep failing, and get no leaderships until they stay up.
//   - loadpoll.go: asking the nodes for their load, and answering that.
//   - welcome.go: the member's side of a join. joiner.go, enter.go: the joiner's side. replace.go: replacing a disk.
//
// A steward stores nothing. It finds unfinished work again in the catalog and in the groups' memberships, so a crash at any step
// only costs time. Its decisions are plain functions, which the host simulator calls too.
//
// Host.newSteward in the root package shows how a node makes its steward.
package steward
