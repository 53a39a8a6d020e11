package main

import (
	"context"
	"errors"
	"flag"
	"os"
	"slices"
	"strings"

	"flotilla/integration/etcd/bench/bars"
	"flotilla/integration/etcd/rig"
)

var (
	svgFile    = flag.String("svg", "", "chart: `file` for the picture of the table's loads in -json")
	fleetSVG   = flag.String("fleet-svg", "", "chart: `file` for the picture of fleets in -json")
	chartLoads = flag.String(
		"chart-loads",
		"put-1,put-100,put-1000,get-100,keepalive,watch",
		"chart: the loads that -svg shows, in each setting",
	)
)

// chart draws the figures that earlier runs have saved in the file of -json. It measures nothing.
func chart(context.Context) error {
	rows, err := readRows(*jsonFile)
	if err != nil {
		return err
	}

	for file, draw := range map[string]func([]row) ([]byte, error){*svgFile: rateChart, *fleetSVG: fleetChart} {
		if file == "" {
			continue
		}
		picture, err := draw(rows)
		if err == nil {
			err = os.WriteFile(file, picture, 0o644)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// rateChart draws the requests per second of flotilla and etcd, with a panel for each load and
// setting.
func rateChart(rows []row) ([]byte, error) {
	var panels []bars.Panel
	for _, setting := range settingsOf(rows, "table") {
		for _, l := range tableLoads() {
			ours, theirs, ok := findPair(
				rows, subject{Scenario: "table", Load: l.name, Setting: setting}, rig.Etcd.Name,
			)
			if ok && ours.Median[rateName] > 0 && slices.Contains(strings.Split(*chartLoads, ","), l.name) {
				panels = append(panels, bars.Panel{
					Title: l.title,
					Note:  setting,
					Bars:  []bars.Bar{ours.bar(), theirs.bar()},
				})
			}
		}
	}

	if len(panels) == 0 {
		return nil, errors.New("-json has no figures of the loads that -chart-loads names")
	}
	return bars.SVG(
		"Requests a second (p99 latency) through etcd's client. Three nodes on one machine, syncs on; "+rows[0].Machine,
		panels,
	), nil
}

func (r row) bar() bars.Bar {
	rate := r.Median[rateName]
	return bars.Bar{
		Label: r.System, Ours: r.System == rig.Flotilla.Name,
		Value: rate, Text: bars.Number(rate) + " (" + bars.Number(r.Median[p99Name]) + " ms)",
	}
}
