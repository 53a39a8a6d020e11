package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"flotilla/client/protocol"
	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/schedule"
	"flotilla/integration/etcd/rig/network"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/mutant"
	"flotilla/raft/wire"
)

func TestPrintedCommandRepeatsTheSchedule(t *testing.T) {
	for _, args := range []string{
		"",
		"--seed 2 --nodes 7 --spare",
		"--faults disk,-eio,upgrade --alone --time 90s",
		"--subject etcd",
		"--plant no-fsync",
		"--cover --size 40",
		"--program old",
		"--round-trip 30ms",
	} {
		first, err := parseOptions(strings.Fields(args), "")
		if err != nil {
			t.Fatalf("%q: %v", args, err)
		}
		first.leaveOut("no root", func(k schedule.Kind) bool { return k == schedule.PowerCut })
		second, err := parseOptions(strings.Fields(first.command())[1:], "")
		if err != nil {
			t.Fatalf("%s: %v", first.command(), err)
		}
		if diff := cmp.Diff(schedule.Plan(first.Config), schedule.Plan(second.Config)); diff != "" {
			t.Errorf("%s plans another run than %q:\n%s", first.command(), args, diff)
		}
		if first.plant != second.plant || first.subject != second.subject ||
			first.cover != second.cover || first.sizeMiB != second.sizeMiB || first.roundTrip != second.roundTrip {
			t.Errorf("%s runs another program than %q", first.command(), args)
		}
	}
}

func TestWrongFlagsAreRefused(t *testing.T) {
	for _, args := range []string{
		"--nodes 2", "--time 0s", "--faults kil", "--replication 7", "--subject zookeeper", "--plant weed",
		"--subject etcd --plant no-fsync", "--subject etcd --replication 3", "10m",
		"--size 1", "--program old --cover", "--cover --subject etcd", "--round-trip -1ms", "--round-trip 30s",
	} {
		if _, err := parseOptions(strings.Fields(args), ""); err == nil {
			t.Errorf("%q is taken", args)
		}
	}
}

func TestTablesAreComplete(t *testing.T) {
	for _, k := range schedule.Kinds() {
		if k != schedule.Sleep && (injectors[k] == nil || colours[k.Family()] == "") {
			t.Errorf("%s has no injector or no colour", k)
		}
	}
	for name, plant := range plants {
		if _, ok := mutant.Find(plant.row); !ok {
			t.Errorf("--plant %s: internal/testutil/mutant has no row %s", name, plant.row)
		}
	}
}

func TestShapesOfPartitions(t *testing.T) {
	for _, c := range []struct {
		kind    schedule.Kind
		variant string
		want    []network.Link
	}{
		{schedule.Partition, "", []network.Link{{From: 1, To: 3}, {From: 2, To: 3}, {From: 3, To: 1}, {From: 3, To: 2}}},
		{schedule.OneWay, "mute", []network.Link{{From: 1, To: 3}, {From: 2, To: 3}}},
		{schedule.OneWay, "deaf", []network.Link{{From: 3, To: 1}, {From: 3, To: 2}}},
		{schedule.Bridge, "", []network.Link{{From: 1, To: 3}, {From: 3, To: 1}}},
	} {
		x := &activeFault{Fault: schedule.Fault{Kind: c.kind, Variant: c.variant}, rand: rand.New(rand.NewPCG(1, 1))}
		if fault, links := linkFault(x, []int{1, 2}, []int{3}); !fault.Cut || !slices.Equal(links, c.want) {
			t.Errorf("%s: %+v on %v, want a cut of %v", x.Name(), fault, links, c.want)
		}
	}
}

func TestWhichCutsLeaveADetour(t *testing.T) {
	nodes := []int{1, 2, 3, 4, 5}
	for _, c := range []struct {
		kind    schedule.Kind
		variant string
		side    int
		// broken counts the faulty links, and hidden those around which a third node leads.
		broken, hidden int
	}{
		{schedule.Partition, "", 2, 12, 0},
		{schedule.Flap, "", 2, 12, 0},
		{schedule.PauseCut, "", 1, 8, 0},
		{schedule.OneWay, "deaf", 2, 6, 0},
		{schedule.OneWay, "mute", 2, 6, 0},
		{schedule.ShrinkMTU, schedule.Least, 1, 8, 0},
		{schedule.Bridge, schedule.DetoursOff, 3, 8, 8},
		{schedule.Bridge, schedule.Chain, 3, 10, 6},
		{schedule.HiddenCut, schedule.Pair, 2, 2, 2},
		{schedule.HiddenCut, schedule.PairOneWay, 2, 1, 1},
		{schedule.HiddenCut, schedule.LossyPair, 2, 2, 2},
		{schedule.HiddenCut, schedule.Star, 2, 12, 12},
	} {
		x := &activeFault{Fault: schedule.Fault{Kind: c.kind, Variant: c.variant}, rand: rand.New(rand.NewPCG(1, 1))}
		_, links := linkFault(x, nodes[:c.side], nodes[c.side:])
		isSound := func(from, to int) bool {
			return from != to && !slices.Contains(links, network.Link{From: from, To: to})
		}

		hidden := 0
		for _, link := range links {
			leadsAround := func(via int) bool { return isSound(link.From, via) && isSound(via, link.To) }
			if slices.ContainsFunc(nodes, leadsAround) {
				hidden++
			}
		}
		if len(links) != c.broken || hidden != c.hidden {
			t.Errorf("%s: %d of %v have a detour, want %d of %d", x.Name(), hidden, links, c.hidden, c.broken)
		}
	}
}

func TestLongAndThinPathsLieBetweenRegions(t *testing.T) {
	for _, variant := range []string{schedule.LongPath, schedule.ThinPath} {
		x := &activeFault{
			Fault: schedule.Fault{Kind: schedule.Delay, Variant: variant},
			rand:  rand.New(rand.NewPCG(1, 1)),
		}
		linkCounts := map[int]bool{}
		for range 50 {
			fault, links := linkFault(x, []int{1, 2, 3, 4, 5}, nil)
			if fault.Delay == 0 || fault.Mbit == 0 {
				t.Fatalf("%s: %+v lacks a delay or a bottleneck", x.Name(), fault)
			}
			linkCounts[len(links)] = true
		}
		// One node is far from four, two are far from three, or all are far from each other.
		if diff := cmp.Diff(map[int]bool{8: true, 12: true, 20: true}, linkCounts); diff != "" {
			t.Errorf("%s: the numbers of links differ:\n%s", x.Name(), diff)
		}
	}
}

func TestTheMTUShrinksOnThePathsOfOneNode(t *testing.T) {
	for variant, want := range map[string]network.Fault{
		schedule.Tunnel:         {MTU: 1420},
		schedule.TunnelWithICMP: {MTU: 1420, ICMP: true},
		schedule.Least:          {MTU: 1280},
		schedule.LeastWithICMP:  {MTU: 1280, ICMP: true},
	} {
		x := &activeFault{Fault: schedule.Fault{Kind: schedule.ShrinkMTU, Variant: variant}}
		fault, links := linkFault(x, []int{1}, []int{2, 3})
		if fault != want || !slices.Equal(links, network.Between([]int{1}, []int{2, 3})) {
			t.Errorf("%s: %+v on %v, want %+v to and from node 1", x.Name(), fault, links, want)
		}
	}
}

func TestVictimsCostOnlyTheCatalogItsMajority(t *testing.T) {
	nodes := []*cluster.Node{testNode(1), testNode(2), testNode(3), testNode(4), testNode(5)}
	group := func(voters ...wire.NodeID) protocol.GroupStatus { return protocol.GroupStatus{Voters: voters} }
	for _, c := range []struct {
		killable          int
		catalog, keyspace protocol.GroupStatus
		want              []int
	}{
		{5, group(1, 2, 3, 4, 5), group(1, 2, 3), []int{1, 4, 5}},
		{5, group(1, 2, 3), group(1, 2, 4), []int{1, 3}},
		{5, group(1, 2, 3), group(1, 2, 3), nil},
		{4, group(1, 2, 3, 4, 5), group(1, 2, 3), nil},
	} {
		got := cluster.IDs(victims(nodes, nodes[:c.killable], c.catalog, c.keyspace))
		if !slices.Equal(got, c.want) {
			t.Errorf("group 0 at %v, a keyspace at %v, %d mortal nodes: %v, want %v",
				c.catalog.Voters, c.keyspace.Voters, c.killable, got, c.want)
		}
	}
}

func TestOnlyItsOwnFaultExplainsTheEndOfANode(t *testing.T) {
	var e exits
	target, other := testNode(1), testNode(2)
	e.expect(target, &activeFault{}, wipeAndJoin, exitCorrupt)
	if _, ok := e.match(other, exitCorrupt); ok {
		t.Error("the fault of one node explains the end of another")
	}
	if _, ok := e.match(target, 2); ok {
		t.Error("damage explains a panic")
	}

	_, ok := e.match(target, exitCorrupt)
	if !ok || e.takeRemedy(target) != wipeAndJoin || e.takeRemedy(target) != 0 {
		t.Error("the documented end does not lead to its remedy, once")
	}

	e.forget()
	if _, ok := e.match(target, exitCorrupt); ok {
		t.Error("a fault that has healed explains an end")
	}
}

func TestAReportMustNameTheNodeAndTheFault(t *testing.T) {
	for _, c := range []struct {
		verdict string
		finding protocol.Finding
		want    bool
	}{
		{protocol.Degraded, protocol.Finding{Code: "node_down", Text: "no contact with nodes 1, 3"}, true},
		{protocol.Degraded, protocol.Finding{Code: "node_down", Node: 3}, true},
		{protocol.Degraded, protocol.Finding{Code: "node_down", Text: "no contact with node 13"}, false},
		{protocol.Degraded, protocol.Finding{Code: "link_down", Text: "node 3"}, false},
		{protocol.Healthy, protocol.Finding{Code: "node_down", Text: "no contact with node 3"}, false},
	} {
		status := &protocol.Status{Verdict: c.verdict, Findings: []protocol.Finding{c.finding}}
		if got := hasFindingAbout(status, expectedFindings[schedule.Kill], 3); got != c.want {
			t.Errorf("%s: %v, want %v", describeStatus(status), got, c.want)
		}
	}
}

func TestALeakDiffersFromWarmingUpAndFromSwings(t *testing.T) {
	for name, c := range map[string]struct {
		usage func(i float64) cluster.Usage
		flat  bool
	}{
		"warming up": {func(i float64) cluster.Usage { return cluster.Usage{MemoryMiB: min(10*i, 200)} }, true},
		"swings":     {func(i float64) cluster.Usage { return cluster.Usage{Goroutines: 100 + 900*float64(int(i)%10/9)} }, true},
		"goroutines": {func(i float64) cluster.Usage { return cluster.Usage{Goroutines: 100 + 2*i} }, false},
		"files":      {func(i float64) cluster.Usage { return cluster.Usage{Files: 30 + i} }, false},
		"memory":     {func(i float64) cluster.Usage { return cluster.Usage{MemoryMiB: 50 + 2*i} }, false},
	} {
		var samples []usageSample
		for i := range 100 {
			samples = append(samples, usageSample{time.Duration(i) * usageInterval, c.usage(float64(i))})
		}
		if summary, flat := trend(samples); flat != c.flat {
			t.Errorf("%s: flat is %v for %s", name, flat, summary)
		}
	}
}

func testNode(id int) *cluster.Node { return &cluster.Node{Node: &testbed.Node{ID: id}} }

func TestANodeThatHasLeftIsRetiredBeforeOtherChecks(t *testing.T) {
	errLastCheck := errors.New("the step ends here, since there is no cluster that could heal")
	var active []*activeFault
	var got []schedule.Kind
	for _, kind := range []schedule.Kind{schedule.LargeWrite, schedule.Leave, schedule.Kill} {
		fault := &activeFault{Fault: schedule.Fault{Kind: kind}}
		fault.afterStep = func(context.Context) error {
			got = append(got, kind)
			if len(got) == len(active) {
				return errLastCheck
			}
			return nil
		}
		active = append(active, fault)
	}

	if err := new(run).finishStep(t.Context(), active); !errors.Is(err, errLastCheck) {
		t.Fatalf("the step ends with %v, want the error of its last check", err)
	}
	if want := []schedule.Kind{schedule.Leave, schedule.LargeWrite, schedule.Kill}; !slices.Equal(got, want) {
		t.Errorf("the checks run in the order %v, want %v", got, want)
	}
}
