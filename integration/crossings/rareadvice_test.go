//go:build integration && long

package crossings

import "testing"

// rareAdvice has a story for advice that a thousand seeds may never follow.
var rareAdvice = []story{
	{"suspended standby", oneByOne, steps("east: suspend", "east: link_suspended/resume")},
	{"replaced source", oneByOne, steps("west: delete", "west: create", "east: source_replaced/source_replaced")},
	{"replaced source of a declaration", bothWays, steps(
		"west: cluster restore --from directories", "west: delete", "west: create",
		"east: source_replaced/declare_or_copy_anew",
	)},
	{"name that is reserved at the standby", twoCAs, steps(
		"west: delete", "east: delete", "west: create", "east: wait", "east: "+nameReserved,
	)},
	{"replaced keyspace without a voter", oneSite, steps(
		"keep one replica", "restore a file", "keep all replicas", "lose the replaced keyspace",
		"member remove --unsafe-force", "majority_removed/recover_or_give_up",
	)},
	{"replaced keyspace without a leader", oneSite, steps(
		"keep one replica", "restore a file", "keep all replicas", "lose the replaced keyspace",
		"group_leaderless/start_or_recover",
	)},
	{"nothing left", oneSite, steps(
		"backup stop", "keep one replica", "lose the keyspace", "member remove --unsafe-force",
		"majority_removed/recover_or_give_up",
	)},
	{"one node removed and one down", oneSite, steps(
		"keep one replica", "lose the keyspace", "member remove --unsafe-force", "crash",
		"majority_removed/recover_removed_and_down",
	)},
	{"no replacement", oneSite, steps("turn replacement off", "replacement_off/turn_on")},
	{"suspended original", bothWays, steps("west: suspend", "east: keyspace_suspended/resume_at_source")},
	{"deleted original", bothWays, steps("west: delete", "east: wait", "east: standby_orphan/deleted_there")},
	{"one node removed and one down, of five", oneSite, steps(
		"join", "join", "keep one replica", "lose the keyspace", "member remove --unsafe-force", "wait", "crash",
		"group_leaderless/recover_removed_and_down",
	)},
	{"keyspace on a node that is down", oneSite, steps(
		"keep one replica", "lose the keyspace", "node_down/start_or_recover",
	)},
	{"suspended after the switch", oneByOne, steps(
		"east: switch", "west: suspend", "east: wait", "east: source_suspended/finish",
	)},
	{"source that has lost a suspension", bothWays, steps(
		"west: bucket fails", "west: partition", "west: suspend", "west: lose the operator's side",
		"west: cluster recover", "west: join", "east: wait", "east: standby_incomplete/held_back",
	)},
	{"declared source with other members", bothWays, steps(
		"west: join", "east: wait", "east: source_members/declare_members",
	)},
	{"source with other members", oneByOne, steps(
		"west: join", "east: wait", "east: source_members/source_members",
	)},
}

func TestRareAdvice(t *testing.T) { tell(t, rareAdvice, storySteps...) }
