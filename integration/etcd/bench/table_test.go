package main

import (
	"context"
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

func TestTableGoesOnAfterAFailureAndReusesKeptData(t *testing.T) {
	home := t.TempDir()
	setFlags(t, map[string]string{
		"dir":    home,
		"keep":   home,
		"json":   filepath.Join(home, "json"),
		"scale":  "0.0005",
		"rounds": "1",
	})
	loads, errPlanted, fills := millionLoads()[:2], errors.New("planted"), make(chan bool, 4)
	loads[0].data.fill = func(ctx context.Context, c *cluster) error {
		fills <- true
		return fillMillion(ctx, c)
	}
	loads[0].prepare = withoutSetup(func(context.Context, *meter) error { return errPlanted })
	ours := comparison{systems: tableSystems(nil)[:1]}
	ours.systems[0].Nodes = 1
	if err := ours.run(t.Context(), loads, ""); !errors.Is(err, errPlanted) ||
		strings.Contains(err.Error(), loads[1].name) {
		t.Errorf("got %v, want only the planted error", err)
	}

	rows, err := readRows(*jsonFile)
	must(t, err)
	if len(fills) != 1 || len(rows) != 2 || rows[0].Median[failedName] != 1 ||
		min(rows[1].Median[cpuName], rows[1].Median[anonymousName], rows[1].Median[p99Name]) <= 0 {
		t.Errorf("got %d fills and the rows %+v, want one fill, a failure and all figures", len(fills), rows)
	}
}

// The clients check that a key's revision rises, at whichever node they put it.
func TestFloorIsMeasuredOnlyForPlainPuts(t *testing.T) {
	home := t.TempDir()
	setFlags(t, map[string]string{"dir": home, "json": filepath.Join(home, "json"), "scale": "0.02", "rounds": "1"})
	floor := comparison{systems: []system{floorSystem()}}
	must(t, floor.run(t.Context(), writeLoads(), "^(put-1000|stm)$"))

	rows, err := readRows(*jsonFile)
	must(t, err)
	if len(rows) != 1 || rows[0].Load != "put-1000" || min(rows[0].Median[cpuName], rows[0].Median[rateName]) <= 0 {
		t.Errorf("got the rows %+v, want only the figures of put-1000", rows)
	}
}

func TestTableMarksWhatCostsMore(t *testing.T) {
	of := func(load, system string, samples ...sample) row {
		return newRow(subject{Scenario: "table", Load: load, System: system}, samples)
	}
	gap := func(ms float64) sample { return sample{p99Name: ms, slowestName: ms} }
	got := tablesOf([]row{
		of("silent", "flotilla", gap(1000), gap(2000), gap(1010)), of("silent", "etcd", gap(1300)),
		of("put-1", "flotilla", sample{rateName: 12345, cpuName: 111, anonymousName: 109, p99Name: 1.234}),
		of("put-1", "etcd", sample{rateName: 999.6, cpuName: 100, anonymousName: 100, p99Name: 5}),
		of("stm", "flotilla", sample{failedName: 1}), of("stm", "etcd", sample{failedName: 1}),
		of("lock", "flotilla", sample{cpuName: 1}),
	}, "table", "")
	for _, want := range []string{
		"| 12,300 / 1,000 | **111 / 100** | 1.11 | 109 / 100 | 1.23 / 5 |\n| `stm`", "FAILED",
		"|  | 1,010 / 1,300, at worst **2,000 / 1,300** |", "CPU time in µs: put-1\n", "p99 in ms: silent\n",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is missing in %s", want, got)
		}
	}
}

func TestWrongPairsAreFound(t *testing.T) {
	pair := func(k, v, size int) *mvccpb.KeyValue {
		return &mvccpb.KeyValue{Key: []byte(key(k)), Value: []byte(valueOf(key(v), randomValue(size)))}
	}
	must(t, checkPairs([]*mvccpb.KeyValue{pair(1, 1, 16), pair(2, 2, 16)}, 1, 2, 16))
	for _, second := range [][]*mvccpb.KeyValue{nil, {pair(3, 2, 16)}, {pair(2, 1, 16)}, {pair(2, 2, 15)}} {
		if checkPairs(append([]*mvccpb.KeyValue{pair(1, 1, 16)}, second...), 1, 2, 16) == nil {
			t.Errorf("%v was accepted as the second pair", second)
		}
	}
}
