package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"

	"flotilla/integration/etcd/bench/bars"
	"flotilla/integration/etcd/rig"
)

var (
	svgFile     = flag.String("svg", "", "chart: `file` for the picture of beside and loss in -json")
	fleetSVG    = flag.String("fleet-svg", "", "chart: `file` for the picture of fleets in -json")
	chartShapes = flag.String("chart-shapes", "put/1,put/100,put/1000,range/100/1,keepalive/64,watch/100/1000",
		"chart: the shapes of beside that it shows; those of loss follow")
)

// chart measures nothing. It draws what other runs have left in the file -json.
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

func rateChart(rows []row) ([]byte, error) {
	var shown []row
	for shape := range strings.SplitSeq(*chartShapes, ",") {
		shown = append(shown, ourRows(rows, func(r row) bool { return r.Scenario == "beside" && r.Load == shape })...)
	}
	shown = append(shown, ourRows(rows, func(r row) bool { return r.Scenario == "loss" })...)
	if len(shown) == 0 {
		return nil, errors.New("-json has no figures of loss, and none of beside that -chart-shapes names")
	}
	var panels []bars.Panel
	for _, ours := range shown {
		other := ours.subject
		other.System = rig.Etcd.Name
		i := slices.IndexFunc(rows, func(r row) bool { return r.subject == other })
		if i < 0 {
			return nil, fmt.Errorf("-json has no figures of etcd for %s", ours.title())
		}
		panels = append(panels, bars.Panel{Title: ours.title(), Bars: []bars.Bar{ours.bar(), rows[i].bar()}})
		fmt.Println(ours.title())
	}
	caption := "Requests a second (p99 latency) through etcd's client. Three nodes on one machine, syncs on; " + shown[0].Machine
	return bars.SVG(caption, panels), nil
}

func ourRows(rows []row, wanted func(row) bool) []row {
	return slices.DeleteFunc(slices.Clone(rows), func(r row) bool { return r.System != rig.Flotilla.Name || !wanted(r) })
}

func (r row) bar() bars.Bar {
	rate := r.Median[rateName]
	return bars.Bar{
		Label: r.System, Ours: r.System == rig.Flotilla.Name,
		Value: rate, Text: bars.Number(rate) + " (" + bars.Number(r.Median[p99Name]) + " ms)",
	}
}

// title puts a shape into words.
func (s subject) title() string {
	parts := strings.Split(s.Load+"/1/1", "/")
	count := func(n, one, many string) string {
		if n == "1" {
			return "1 " + one
		}
		return n + " " + many
	}
	what := map[string]string{
		"put": "Puts", "txn": "Transactions", "keepalive": "Keep-alives",
		"range":  "Linearizable reads of " + count(parts[2], "key", "keys"),
		"stale":  "Serializable reads of " + count(parts[2], "key", "keys"),
		"watch":  "Puts and their events, " + count(parts[2], "watched key", "watched keys"),
		"fanout": "Puts and their events, " + count(parts[2], "watch", "watches"),
	}[parts[0]]
	return strings.TrimSuffix(what+", "+count(parts[1], "client", "clients")+", "+s.Setting, ", ")
}
