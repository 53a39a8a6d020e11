package main

import (
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"flotilla/internal/operator/workload"
	"flotilla/internal/testutil/testenv"
)

var must = testenv.Must

func setFlags(t *testing.T, values map[string]string) {
	for name, value := range values {
		must(t, flag.Set(name, value))
		t.Cleanup(func() { _ = flag.Set(name, flag.Lookup(name).DefValue) })
	}
}

func TestFleetsAreMeasuredAndDrawn(t *testing.T) {
	home := t.TempDir()
	setFlags(t, map[string]string{
		"dir":       home,
		"json":      filepath.Join(home, "json"),
		"fleet-svg": filepath.Join(home, "svg"),
		"loads":     "puts",
		"tenants":   "1,3/1",
		"etcds":     "1",
		"rounds":    "2",
		"duration":  "200ms",
		"settle":    "0s",
		"recover":   "100ms",
	})
	must(t, fleets(t.Context()))
	rows, err := readRows(*jsonFile)
	if err != nil || len(rows) != 3 {
		t.Fatalf("got %d rows and %v, want two of flotilla and one of etcd", len(rows), err)
	}

	for _, r := range rows {
		syncs, counted := r.Mean[syncsName]
		if len(r.Samples) != 2 ||
			min(r.Mean[coresName], r.Mean[anonymousName], r.Mean[rateName]) <= 0 ||
			counted && syncs == 0 {
			t.Errorf("a figure is missing in %+v", r)
		}
	}

	must(t, chart(t.Context()))
	picture, _ := os.ReadFile(*fleetSVG)
	for _, want := range []string{">1 keyspace<", ">1 etcd<", ">3 keyspaces<", "1 active"} {
		if !strings.Contains(string(picture), want) {
			t.Errorf("the chart lacks %q", want)
		}
	}
}

func TestOneRoundOfThreeShowsInMeansAndRemarks(t *testing.T) {
	round := func(syncs float64, played workload.Result) sample {
		return reading{
			at:       time.Time{}.Add(10 * time.Second),
			counters: sample{syncsName: syncs},
		}.since(reading{}, played)
	}
	quiet := round(0, workload.Result{})
	r := newRow(subject{}, []sample{quiet, round(60, workload.Result{Saturated: true}), quiet})
	if r.Median[syncsName] != 0 || r.Mean[syncsName] != 2 || r.remarks() != "saturated in 1 of 3 rounds" {
		t.Errorf("got %+v with the remarks %q", r, r.remarks())
	}
}

func TestBadCellsAreRefused(t *testing.T) {
	for _, bad := range [][2]string{
		{"put", "1"}, {"puts", ""}, {"puts", "0"}, {"puts", "3/4"}, {"puts", "3/"}, {"puts", "1,x"},
	} {
		if _, err := parseCells(bad[0], bad[1]); err == nil {
			t.Errorf("-loads %q -tenants %q was accepted", bad[0], bad[1])
		}
	}
}
