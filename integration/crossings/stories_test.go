//go:build integration

package crossings

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
)

// beginning is a seed with which newCrossing starts in a known state.
type beginning struct {
	seed  uint64
	sites int
	// is has that state as the history describes it.
	is string
}

var (
	oneSite  = beginning{4, 1, "3 nodes of level 11"}
	oneByOne = beginning{5, 2, "3 nodes of level 11, [east follows prod --forward=false]"}
	bothWays = beginning{35, 2, "3 nodes of level 11, [east is the standby of all except []][west is the standby"}
	// Its sites have a CA each.
	twoCAs = beginning{104, 2, "3 nodes of level 11, [east is the standby of all except []]"}
)

// story is a fixed sequence of steps, which the model checks as it does those of a seed. A step is
// "NAME", or "SITE: NAME", and is for the keyspace prod. A name CODE/STEP follows that advice.
type story struct {
	name string
	beginning
	steps []string
}

// The planted faults that take the guards from the orders name these stories, except "discard".
// Its keyspace is kept, and so has a second guard. Package backup tests the order's own.
func TestLateOrders(t *testing.T) {
	tell(t, []story{
		{"election", oneSite, steps("lose most nodes", "cluster recover", "join", "cut off a survivor", "heal")},
		{"restore", oneSite, steps(
			"delete", "partition", "create", "lose the operator's side", "cluster recover", "delete",
		)},
		{"switch", bothWays, steps("east: switch --all", "west: switch --all", "west: quota")},
		{"finish", oneByOne, steps(
			"east: switch", "east: finish", "west: go back", "west: switch", "west: finish", "east: go back",
			"east: switch",
		)},
		{"discard", oneSite, steps("backup stop", "restore a file", "lose most nodes", "cluster recover")},
		{"raise", oneSite, steps(
			"keep one replica", "cut off the keyspace", "restore from the backup", "wait",
			"lose the operator's side", "cluster recover",
		)},
	}, storySteps...)
}

// The survivors' catalog has lost the change that gave the name to another tenant. The keyspace
// that comes from the backup is still that tenant, so its standby goes on.
func TestStandbyKnowsItsSourceAfterALostCatalog(t *testing.T) {
	tell(t, []story{
		{"way back", oneByOne, steps(
			"east: switch", "west: partition", "west: go back", "west: switch", "east: go back",
			"west: lose the operator's side", "west: cluster recover",
		)},
	})
}

// A restored standby may be a drill, so its source stays writable whatever its operator does.
func TestRestoredStandbyFencesNothing(t *testing.T) {
	tell(t, []story{{"drill", oneByOne, steps(
		"east: cluster restore --from directories", "east: switch", "west: suspend", "east: wait",
		"east: switch --source-lost", "west: resume", "east: wait",
	)}}, storySteps...)
}

// The first recovery cannot read the backup, which has the keyspace that had replaced prod. The
// second can, but prod has taken writes since.
func TestSecondRecoveryKeepsWhatTheFirstHasLetGoOn(t *testing.T) {
	tell(t, []story{{"lost successor", oneSite, steps(
		"partition", "restore from the backup", "lose the operator's side", "bucket fails", "cluster recover",
		"join", "cut off a survivor", "lose the operator's side", "bucket returns", "cluster recover",
	)}})
}

// tell runs each story. extra are the steps that they take beside those of the seeds.
func tell(t *testing.T, stories []story, extra ...crossingStep) {
	known := slices.Concat(crossingSteps(), extra)
	for _, s := range stories {
		t.Run(s.name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { s.tell(t, known) }) })
	}
}

func (s story) tell(t *testing.T, known []crossingStep) {
	first := newCrossing(t, s.seed, s.sites, false)
	if !strings.HasPrefix(first.history[0], s.is) {
		t.Fatalf("seed %d begins with %q: find one that begins with %q", s.seed, first.history[0], s.is)
	}
	for _, line := range s.steps {
		site := slices.IndexFunc(first.sites, func(w *crossing) bool { return strings.HasPrefix(line, w.prefix()) })
		w := first.sites[site]
		w.take(w.stepCalled(strings.TrimPrefix(line, w.prefix()), known), w.tenant("prod"))
	}
}

// stepCalled returns a step of a story. It ends the story if the step does not apply.
func (w *crossing) stepCalled(name string, known []crossingStep) crossingStep {
	for _, o := range w.adviceOptions() {
		if stepOf(o.Finding) == name {
			return crossingStep{name: followAdvice, do: func(w *crossing, _ *tenant) { w.takeOption(o) }}
		}
	}
	for _, s := range known {
		if all, _ := w.candidates(s); s.name == name && slices.Contains(all, w.tenant("prod")) {
			return s
		}
	}
	w.failf("the step %q does not apply\nfindings: %+v", name, w.findings)
	return crossingStep{}
}

// storySteps are steps that only stories take.
var storySteps = []crossingStep{
	{"wait", nil, when(1, always), func(*crossing, *tenant) { time.Sleep(time.Minute) }},
	setReplication("keep one replica", "1"),
	setReplication("keep all replicas", "default"),
	{"turn replacement off", nil, onCluster(1, always), func(w *crossing, _ *tenant) {
		w.ask(nil, "replace-after")
		w.must(w.operator().Set(w.ctx(), "replace-after", "off"))
	}},
	{"lose the keyspace", nil, onTenant(1, nameTaken), func(w *crossing, k *tenant) { w.loseVoters(k.group) }},
	{"cut off the keyspace", nil, onTenant(1, nameTaken), func(w *crossing, k *tenant) {
		_, r := w.furthest(k.group)
		w.cutOff(r.Members.Voters)
	}},
	{"lose the replaced keyspace", nil, when(1, always), func(w *crossing, _ *tenant) {
		for g := range w.view().Live() {
			if looksReplaced(g.Name, g.ID) {
				w.loseVoters(g.ID)
			}
		}
	}},
}

func setReplication(name, value string) crossingStep {
	return crossingStep{name, nil, onTenant(1, nameTaken), func(w *crossing, k *tenant) {
		w.ask(k, "replication")
		w.must(w.operator().SetKeyspace(w.ctx(), k.name, "replication", value))
		time.Sleep(time.Minute) // the replicas move
	}}
}

func (w *crossing) loseVoters(group flotilla.GroupID) {
	_, r := w.furthest(group)
	w.lose(r.Members.Voters)
	w.awaitElections()
}
