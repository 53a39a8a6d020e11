package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"flotilla/integration/etcd/bench/bars"
	"flotilla/integration/etcd/rig"
)

// fleetChart draws the results of the scenario "fleets" as an SVG image. That scenario compares a
// number of keyspaces with as many etcd clusters. Each row has the measurements of one system with
// one number of tenants, and becomes a bar in two panels: one for CPU cores, and one for memory.
//
// There is such a pair of panels for each load that the flag -loads names, and for each setting. A
// setting (row.Setting) is a label that says how a run differed from the defaults.
func fleetChart(rows []row) ([]byte, error) {
	loads := strings.Split(*fleetLoads, ",")
	rows = slices.DeleteFunc(slices.Clone(rows), func(r row) bool {
		return r.Scenario != "fleets" || !slices.Contains(loads, r.Load)
	})
	if len(rows) == 0 {
		return nil, errors.New("-json has no figures of fleets that -loads names")
	}

	slices.SortFunc(rows, func(a, b row) int {
		return cmp.Or(cmp.Compare(a.Setting, b.Setting), slices.Index(loads, a.Load)-slices.Index(loads, b.Load),
			a.Tenants-b.Tenants, a.Active-b.Active, cmp.Compare(b.System, a.System))
	})
	var panels []bars.Panel
	for i, r := range rows {
		if i == 0 || r.Load != rows[i-1].Load || r.Setting != rows[i-1].Setting {
			title := tenantLoads[r.Load].title
			panels = append(
				panels,
				bars.Panel{Title: title + ": cores", Note: r.Setting},
				bars.Panel{Title: title + ": memory in MiB", Note: r.Setting},
			)
		}
		// The last two panels are those of this row's load: one for cores, and one for memory.
		for k, figure := range []string{coresName, anonymousName} {
			p := &panels[len(panels)-2+k]
			p.Bars = append(p.Bars, r.fleetBar(figure))
		}
	}

	return bars.SVG(
		"Keyspaces on three nodes beside etcds of three members. All processes together, syncs on; "+rows[0].Machine,
		panels,
	), nil
}

// fleetBar returns the bar for one measurement of r, whose name is figure. It shows the mean of the
// benchmark's rounds. A median would miss the cost of flushing changes to the files, which happens
// in only a few of the rounds.
func (r row) fleetBar(figure string) bars.Bar {
	bar := bars.Bar{
		Label: fmt.Sprint(r.Tenants, " etcd"),
		Value: r.Mean[figure],
		Text:  r.Mean.text(figure),
	}
	if r.System == rig.Flotilla.Name {
		bar.Label = fmt.Sprint(r.Tenants, " keyspace")
		bar.Ours = true
	}
	if r.Tenants > 1 {
		bar.Label += "s"
	}
	// Active is how many of the tenants got the load, while the others rested.
	if r.Active > 0 && r.Active < r.Tenants {
		bar.Text += fmt.Sprintf(" (%d active)", r.Active)
	}

	// The system could not keep up with the requests in at least one round.
	if r.Mean[saturatedName] > 0 {
		bar.Text += " (saturated)"
	}
	return bar
}
