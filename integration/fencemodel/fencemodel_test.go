//go:build integration

package fencemodel

import (
	"errors"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/epoch"
)

var (
	honest      = World{Terms: 2, Entries: 3, Crashes: 2}
	forgedWorld = World{Terms: 2, Entries: 2, Crashes: 1, Forger: true}
)

// Each rule of the fence is broken once, and the exploration must find that, through the property
// that the rule exists for.
func TestPlantedFaults(t *testing.T) {
	holder := func(wrap func(*epoch.Holder) Fence) func(*Code) {
		return func(c *Code) { c.Restart = func(saved epoch.Epoch) Fence { return wrap(epoch.NewHolder(saved)) } }
	}
	for _, f := range []struct {
		name     string
		world    World
		plant    func(*Code)
		property string
	}{
		{"older epochs are not refused", honest, holder(func(h *epoch.Holder) Fence { return noRefusal{h} }), "NothingStale"},
		{"authority by what was observed", honest, holder(func(h *epoch.Holder) Fence { return observedIsEnough{h} }), "NoStaleAuthority"},
		{"authority against what was observed", forgedWorld, holder(func(h *epoch.Holder) Fence { return observedIsNeeded{h} }), "CatchesUp"},
		{"a refusal teaches nothing", honest, holder(func(h *epoch.Holder) Fence { return nonLearning{h} }), "CatchesUp"},
		{"lies are believed up to the jump", forgedWorld, func(c *Code) {
			c.Restart = func(e epoch.Epoch) Fence { return &unbounded{epoch.Stamp{Observed: e, Applied: e}} }
		}, "HealsInOneRoundTrip"},
		{"a term counts twice", honest, func(c *Code) { c.Save = twice }, "RisesByOne"},
		{"a bump counts in any term", honest, func(c *Code) { c.Save = anyTerm }, "RisesByOne"},
		{"epoch and index apart", honest, func(c *Code) { c.Save = nonAtomic }, "SavedTogether"},
		{"the fence before the disk", honest, func(c *Code) { c.FenceFirst = true }, "NeverFalls"},
	} {
		code := Real
		f.plant(&code)
		states, violation := f.world.Explore(code)
		if violation == nil || violation.Property != f.property {
			t.Errorf("%s: %d states, found %v, want %s", f.name, states, violation, f.property)
			continue
		}
		t.Logf("%s: %d states: %v", f.name, states, violation)
	}
}

// The specification and the exploration name the same properties.
func TestSpecificationAgrees(t *testing.T) {
	raw, err := os.ReadFile("../model/fence.pml")
	if err != nil {
		t.Fatal(err)
	}
	_, list, _ := strings.Cut(string(raw), "Properties, under the names")
	list, _, _ = strings.Cut(list, "scripts/model.sh runs it")
	var specified []string
	for _, m := range regexp.MustCompile(`(?m)^ \*   ([A-Z][A-Za-z]+) `).FindAllStringSubmatch(list, -1) {
		specified = append(specified, m[1])
	}
	if !slices.Equal(specified, Properties) {
		t.Errorf("fence.pml has %v, this package %v", specified, Properties)
	}
}

type noRefusal struct{ *epoch.Holder }

func (h noRefusal) Admit(s epoch.Stamp) error {
	err := h.Holder.Admit(s)
	if errors.As(err, new(*epoch.StaleError)) {
		return nil
	}
	return err
}

type observedIsEnough struct{ *epoch.Holder }

func (h observedIsEnough) AdmitAuthority(s epoch.Stamp) error { return h.Admit(s) }

type observedIsNeeded struct{ *epoch.Holder }

func (h observedIsNeeded) AdmitAuthority(s epoch.Stamp) error {
	if err := h.Admit(s); err != nil || s.Applied >= h.Observed() {
		return err
	}
	return &epoch.StaleError{Claimed: s.Applied, Current: h.Observed(), Authority: true}
}

// nonLearning is a faulty fence that checks each frame as usual, but learns no epoch from it.
type nonLearning struct{ *epoch.Holder }

func (h nonLearning) Admit(s epoch.Stamp) error { return epoch.NewHolder(h.Applied()).Admit(s) }

// unbounded is a fence without maxLead.
type unbounded struct{ stamp epoch.Stamp }

func (c *unbounded) holder() *epoch.Holder { return epoch.NewHolder(c.stamp.Applied) }

func (c *unbounded) Admit(s epoch.Stamp) error {
	err := c.holder().Admit(s)
	if err == nil {
		c.stamp.Observed = max(c.stamp.Observed, s.Observed)
	}
	return err
}

func (c *unbounded) AdmitAuthority(s epoch.Stamp) error { return c.holder().AdmitAuthority(s) }
func (c *unbounded) Stamp() epoch.Stamp                 { return c.stamp }
func (c *unbounded) Administrable() error               { return nil }
func (c *unbounded) Apply(e epoch.Epoch) {
	c.stamp.Applied = max(c.stamp.Applied, e)
	c.stamp.Observed = max(c.stamp.Observed, e)
}

// anyTerm counts a bump in whatever term it reached the log.
func anyTerm(d Disk, c catalog.Command, torn bool) Disk {
	change, err := catalog.ParseChange(c.Data)
	if bump := change.(catalog.EpochBump); err == nil && bump.Term != 0 {
		c.Term = bump.Term
	}
	return Real.Save(d, c, torn)
}

func twice(d Disk, c catalog.Command, torn bool) Disk {
	next := Real.Save(d, c, torn)
	next.Term = 0
	return next
}

// nonAtomic saves the index in a transaction of its own, before the epoch's.
func nonAtomic(d Disk, c catalog.Command, torn bool) Disk {
	if torn {
		d.Applied = c.Index
		return d
	}
	return apply(d, c)
}
