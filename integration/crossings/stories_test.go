//go:build integration

package crossings

import (
	"slices"
	"strings"
	"testing"

	"flotilla/internal/testutil/testenv"
)

// beginning is a seed with which newCrossing starts in a known state.
type beginning struct {
	seed  uint64
	sites int
	// is has that state as the history describes it.
	is string
}

var (
	oneSite  = beginning{4, 1, "3 nodes of level 6"}
	bothWays = beginning{35, 2, "3 nodes of level 6, [east is the standby of all except []][west is the standby"}
)

// story is a fixed sequence of steps, which the model checks as it does those of a seed. A step is
// "NAME", or "SITE: NAME", and is for the keyspace prod. A name CODE/STEP follows that advice.
type story struct {
	name string
	beginning
	steps []string
}

// The planted faults that take the guards from the orders name these stories.
func TestLateOrders(t *testing.T) {
	tell(t, []story{
		{"election", oneSite, steps("lose most nodes", "cluster recover", "join", "cut off a survivor", "heal")},
		{"restore", oneSite, steps(
			"delete", "partition", "create", "lose the operator's side", "cluster recover", "delete",
		)},
		{"switch", bothWays, steps("east: switch --all", "west: switch --all", "west: quota")},
	})
}

// tell runs each story. extra are the steps that they take beside those of the seeds.
func tell(t *testing.T, stories []story, extra ...crossingStep) {
	known := slices.Concat(crossingSteps(), extra)
	for _, s := range stories {
		t.Run(s.name, func(t *testing.T) { testenv.Bubble(t, func(t *testing.T) { s.tell(t, known) }) })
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
