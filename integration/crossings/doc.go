// Package crossings tests that features which work alone also work together. It has only tests,
// which need the build tag integration:
//
//	go test -tags integration ./integration/crossings -crossing-seeds 100
//
// TestCrossings runs complete nodes on simulated time. Each seed draws a sequence of steps:
// administrative operations, faults and recoveries, in any order. After each step, the test
// compares the cluster with a model of what it has promised. Some seeds have two sites. Each site
// has its own cluster, backup and model, and every step can happen at either.
//
// A step gives its commands through crossing.give. In half of the steps, and in all beside a
// partition, the first command is disturbed: it goes to any node, and it is interrupted or a node
// is killed in its course. If it is then refused, it must have changed nothing. The operator
// repeats a command that has failed, so the model sees only the end.
//
// A command that seals a keyspace gets half of its mishaps between the seal and the swap, and some
// of those take group 0's quorum. During a restore, a witness reads and writes at every node, and
// judges the answers by real time.
//
// Readers run beside the steps: saves, exports, verifications, restores and dry runs. Each is held
// at a drawn request, and must give what it would have given before the step or after it. Most
// seeds then end at the bucket, which loses an object, gets old ones back, or has a second writer.
// The model does not follow an ending. Its measure is what the whole backup, or the live cluster,
// gives.
//
// A name passes from one tenant to the next. The model keeps its own record of those, by which it
// knows whether a used name must be given or refused. It finds no client that reads another
// tenant's key, and no restore with another policy than the tenant's last. TestNamesAreUsedAgain
// draws mostly such steps, and TestNameIsNoTenant has fixed ones.
//
// An embedder's groups take part too, in memory and on disk, with readers of their change feeds. No
// command may be doubled, skipped in silence, or lost although a survivor has applied it.
// TestNamedGroupsAreRecovered draws mostly such steps, at a site without keyspaces, and
// TestNamedGroupStories has fixed ones.
//
// TestRaces has two operators give commands at once. The steps cannot overlap, because each changes
// the model as it goes. So a race has a small state of its own, and each command a pure
// specification on that state. Some order of the commands must explain the result.
//
// A ledger judges each step besides the model: no step of the product, and no advice that is
// followed, may make an acknowledged key unrecoverable. TestAccidents has only that judge. So it
// can draw what the model cannot follow: disks that vanish, return, revert and rot, a backup that
// moves, clocks that step, and an operator who types whatever is advised. It must also pass with
// proofs that lie (scripts/mutants.sh -lies 50). TestLastCopies plays its openings alone.
//
// TestClientsKeepTheirKeyspaceAndRights runs the same model with only the steps about rights, and
// tries every client after each. TestEveryOperationIsInTheCrossings demands a step for each
// operation of package ops, and TestEveryCommandIsInTheCrossings one for each other command.
//
// # Files
//
// The tests and the model:
//   - crossings_test.go: the tests, their flags, and how steps are drawn
//   - stories_test.go: fixed sequences of steps, for what the seeds draw too seldom
//   - commandlist_test.go: the commands of the program, and which step has each
//   - model_test.go: the model, and its connections to the cluster
//   - main_test.go: TestMain and two small helpers
//
// The steps:
//   - tenants_test.go: keyspaces, rights, settings and the backup
//   - reuse_test.go: passing a name on, restoring earlier tenants, resuming, and moving the backup
//   - reserved_test.go: giving a used name, when that must be refused, and lifting its reservation
//   - nodes_test.go: members, groups and faults
//   - recover_test.go: recoveries, and what they may lose
//   - aside_test.go: setting a keyspace aside, and saving and discarding a node's folders
//   - alive_test.go: the commands that give something up, for what is in truth alive
//   - orders_test.go: the orders of recoveries, delayed and repeated
//   - commands_test.go: the same for the orders to restore and to switch, which a client sends
//   - advice_test.go: following the advice of the status, which must end its finding
//   - remedies_test.go: what an operator does for each piece of advice
//   - rareadvice_test.go: stories that lead to the rare advice, with the tag long
//   - links_test.go: following a source, switching, and the way back
//   - sites_test.go: the second site, and the loss of a site or of the network between the two
//   - declared_test.go: declaring a standby site and failing over, and what a declaration must do
//
// The embedder:
//   - embedder_test.go: the model of its groups, their steps, and the checks of commands and files
//   - named_test.go: ensuring and deleting named groups, and the checks of names, ids and replicas
//   - feed_test.go: the readers of the change feed, and the causes that their errors need
//   - embedderloss_test.go: what a recovery or a restore must keep of its groups, and the counts
//   - program_test.go: a site without keyspaces, its recoveries and restores, and its tests
//   - diskmachine_test.go: the machine with a file of its own
//   - machines_test.go: the other machines, and the record of what all were told
//
// What happens in the course of a command:
//   - disturbed_test.go: giving a command, disturbing it, and what a refusal must leave unchanged
//   - seats_test.go: which nodes an operator lists, is near to, and reaches
//   - moments_test.go: moments that are counted in events, and the kill or interruption at one
//   - seals_test.go: mishaps between the seal of a keyspace and the swap
//   - witness_test.go: clients that see a name pass to another group, and their judge
//
// The readers and the bucket:
//   - readers_test.go: each reader, and the one form of what they give
//   - beside_test.go: holding readers beside a step, and judging them
//   - bucket_test.go: the steps that purge, audit and sort, and the choice of a seed's ending
//   - damage_test.go: the ending in which objects are lost or return
//   - clone_test.go: the ending with a clone, as a test of its own
//   - writers_test.go: the endings with nodes that were given up, and with a clone
//   - exact_test.go: restoring in every way, and holding the results against the verifications
//
// The races:
//   - races_test.go: the test, the course of a race, and the checks of the backup
//   - racecommands_test.go: the state of a race, and each command with its specification
//   - raceorder_test.go: the search for an order
//
// The accidents:
//   - accidents_test.go: the test, the course of a step, and nodes that stop, start and refuse
//   - disks_test.go: what happens to disks
//   - volumes_test.go: a volume of another cluster, and founders without their volumes
//   - operator_test.go: the operator's own commands
//   - outages_test.go: a backup that fails and moves, and clocks that step
//   - peersite_test.go: the second site, and its links
//   - wordforword_test.go: typing the commands that a finding or a refusal prints
//   - openings_test.go: sequences that leave a key with one copy
//
// The checks after each step:
//   - ledger_test.go: the keys that must be recoverable, and when one is given up
//   - locations_test.go: reading every place that may have a key
//   - checks_test.go: what must hold of every site
//   - rights_test.go: the clients, and what each may do
//   - pages_test.go: the same for metrics and the browser of keys
//   - occupants_test.go: the tenants of each name, whose keys a client reads, and their last policy
//   - standby_test.go: what must hold of standbys and of fenced sources
//   - reads_test.go: the operations that change nothing
package crossings
