//go:build integration

package crossings

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/client/protocol"
)

// followAdvice names the step that does what the status advises.
const followAdvice = "follow the advice"

// remedy is what an operator does when a finding has a certain next step.
type remedy struct {
	// steps has the pairs CODE/STEP, of a finding's code and the name of its step.
	steps []string
	// weight says how likely the remedy is. It is high for advice that is seldom given.
	weight int
	// possible says whether the conditions hold that the advice states, such as "if it is gone for
	// good", and whether the cluster can take the command at all. It must not ask whether the
	// command will help.
	possible func(*crossing, advised) bool
	do       func(*crossing, advised)
}

// advised is a finding, with one of the keyspaces that it names. keyspace is empty if it names
// none. The tenant is nil then, and for a keyspace that was replaced.
type advised struct {
	protocol.Finding
	keyspace string
	*tenant
}

func stepOf(f protocol.Finding) string { return f.Code + "/" + f.Facts.Step }

// names reports whether a finding is about a keyspace. Its facts have the name only if there is
// just one, so the text is searched too.
func names(f protocol.Finding, keyspace string) bool {
	isSeparator := func(r rune) bool { return strings.ContainsRune(" ,:;", r) }
	if slices.Contains(tenantNames, f.Facts.Target) {
		return f.Facts.Target == keyspace
	}
	return slices.Contains(strings.FieldsFunc(f.Text, isSeparator), keyspace)
}

// option is advice that can be followed now.
type option struct {
	advised
	remedy
}

// adviceOptions returns the advice of the last status that can be followed now.
func (w *crossing) adviceOptions() (all []option) {
	for _, f := range w.findings {
		for _, r := range filtered(remedies(), func(r remedy) bool { return slices.Contains(r.steps, stepOf(f)) }) {
			for _, a := range w.subjectsOf(f) {
				if r.possible(w, a) {
					all = append(all, option{a, r})
				}
			}
		}
	}
	return all
}

func (w *crossing) subjectsOf(f protocol.Finding) (all []advised) {
	for _, k := range w.tenants {
		if names(f, k.name) {
			all = append(all, advised{f, k.name, k})
		}
	}
	for g := range w.view().Live() {
		if looksReplaced(g.Name, g.ID) && names(f, g.Name) {
			all = append(all, advised{f, g.Name, nil})
		}
	}
	if all == nil {
		return []advised{{Finding: f}}
	}
	return all
}

var adviceSteps = []crossingStep{{followAdvice, nil, func(w *crossing, k *tenant) (weight int) {
	// The advice names its own keyspace, so one of them stands for all.
	if w.rightsOnly || k != w.tenants[0] {
		return 0
	}
	for _, o := range w.adviceOptions() {
		weight = max(weight, o.weight)
	}
	return weight
}, func(w *crossing, _ *tenant) {
	var pool []option
	for _, o := range w.adviceOptions() {
		pool = append(pool, slices.Repeat([]option{o}, o.weight)...)
	}
	w.takeOption(oneOf(w, pool...))
}}}

func (w *crossing) takeOption(o option) {
	w.note("%s", stepOf(o.Finding))
	w.tally.followed[stepOf(o.Finding)]++
	w.followed = &o.advised
	o.do(w, o.advised)
}

func (w *crossing) noteFindings(list []protocol.Finding) {
	w.findings = list
	for _, f := range list {
		w.tally.given[stepOf(f)]++
	}
}

// checkAdviceHasWorked fails unless the finding whose advice the step has followed ends. It runs
// after the other checks, by when a declaration has had the time to undo a command. Another step
// for the same kind of finding is progress, which a later step may follow.
func (w *crossing) checkAdviceHasWorked() {
	a := w.followed
	if a == nil {
		return
	}
	w.followed = nil
	w.eventually(time.Second, func() error {
		st, err := w.operator().Survey(w.ctx())
		if err != nil {
			return err
		}
		w.findings = st.Findings
		for _, f := range st.Findings {
			if stepOf(f) == stepOf(a.Finding) && (a.keyspace == "" || names(f, a.keyspace)) {
				return fmt.Errorf("the advice %q was followed, and the finding stays: %s\nfindings: %+v",
					a.Next, f.Text, st.Findings)
			}
		}
		return nil
	})
}

// adviceTally counts how often the status has given each CODE/STEP, and how often it was followed.
type adviceTally struct{ given, followed map[string]int }

func newAdviceTally() adviceTally { return adviceTally{map[string]int{}, map[string]int{}} }

// report logs the counts. It fails a run that has followed no advice, and a long one that has never
// followed one of usualAdvice.
func (c adviceTally) report(t *testing.T, seeds uint64) {
	neverFollowed := map[string]int{}
	for step, n := range c.given {
		if c.followed[step] == 0 {
			neverFollowed[step] = n
		}
	}
	t.Log("advice followed:", c.followed)
	t.Log("advice given, and never followed:", neverFollowed)

	const enoughSeeds = 8 // a single seed may have no finding
	if seeds >= enoughSeeds && len(c.followed) == 0 {
		t.Error("no seed has followed any advice")
	}
	for _, step := range usualAdvice {
		if isFullRun(seeds) && c.followed[step] == 0 {
			t.Errorf("no seed has followed the advice %s", step)
		}
	}
}
