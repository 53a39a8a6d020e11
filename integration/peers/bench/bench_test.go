package bench

import (
	"context"
	"encoding/xml"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/integration/peers/system"
	"flotilla/internal/util/latency"
)

func TestShapes(t *testing.T) {
	shapes, err := parseShapes(allShapes)
	if got := strings.Join(distinct(shapes, shape.String), ","); err != nil || got != allShapes {
		t.Errorf("the default shapes read back as %q, %v", got, err)
	}
	for _, bad := range []string{"", "sing", "write/", "write/clients=0", "write/cats=1", "write/busy=2"} {
		if _, err := parseShapes(bad); err == nil {
			t.Errorf("%q was accepted", bad)
		}
	}
}

func TestSystemsAlternate(t *testing.T) {
	o := options{shapes: "write,idle/groups=2", rounds: 2}
	jobs, err := o.plan([]system.System{{Name: "a", ManyGroups: true}, {Name: "b"}})
	var got []string
	for _, j := range jobs {
		got = append(got, j.System+" "+j.Shapes[0].Kind)
	}
	want := []string{"a write", "b write", "a idle", "b write", "a write", "a idle"}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("planned %q, %v; want %q", got, err, want)
	}
}

// Slow disks need a cluster of their own, and the older program alternates with this one.
func TestSlowDisksAndOlderProgramHaveTheirOwnJobs(t *testing.T) {
	o := options{shapes: "write,write/disk=2", rounds: 2, older: "last-release"}
	jobs, err := o.plan([]system.System{{Name: "a"}})
	var got []string
	for _, j := range jobs {
		got = append(got, j.String())
		if j.System != "a" {
			t.Errorf("%v asks its program for the system %s", &j, j.System)
		}
	}
	want := []string{
		"a, [write]", "older, [write]", "a, [write/disk=2]", "older, [write/disk=2]",
		"older, [write]", "a, [write]", "older, [write/disk=2]", "a, [write/disk=2]",
	}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("planned %q, %v; want %q", got, err, want)
	}
}

func TestMediansAndRatios(t *testing.T) {
	r := newReport()
	write := shape{kindWrite, 1, 1, 1, 0}
	follower := shape{kindFollower, 1, 1, 1, 0}
	for _, n := range []float64{9000, 100, 400} {
		r.add("a", write, sample{rateName: n})
		r.add("a", follower, sample{rateName: n / 2})
		r.add("<b>", write, sample{rateName: n / 4})
	}

	r.summarize()
	got := []float64{r.find("a", write).Median[rateName], r.find("<b>", write).Ratio, r.find("a", follower).OfBaseline}
	if !slices.Equal(got, []float64{400, 4, 0.5}) || !strings.Contains(r.tables(), "100 to 9000") {
		t.Errorf("median, ratio and share are %v in\n%s", got, r.tables())
	}

	var svg struct {
		Rects []struct {
			Width string `xml:"width,attr"`
		} `xml:"rect"`
	}
	err := xml.Unmarshal(r.chart(), &svg)
	if err != nil || len(svg.Rects) != 3 || svg.Rects[1].Width != "200" || svg.Rects[2].Width != "50" {
		t.Errorf("the chart has %v, %v; want a background and bars of 200 and 50", svg.Rects, err)
	}
}

func TestCPUTimeIsComparedRoundByRound(t *testing.T) {
	r := newReport()
	write := shape{kindWrite, 1, 1, 1, 0}
	idle := shape{kindIdle, 1, 1, 1, 0}
	for _, round := range [][2]float64{{10, 20}, {60, 40}, {33, 30}} {
		r.add("a", write, sample{cpuName: round[0]})
		r.add("b", write, sample{cpuName: round[1]})
		r.add("a", idle, sample{idleCPUName: 1})
		r.add("b", idle, sample{idleCPUName: 4})
	}
	r.add("failed twice", write, sample{cpuName: 1})

	r.summarize()
	got := strings.Join(strings.Fields(r.cpuTable()), " ")
	for _, want := range []string{"| 1.10 | 0.50 to 1.50 | 2 of 3 |", "| 0.25 | 0.25 to 0.25 | 0 of 3 |"} {
		if !strings.Contains(got, want) || strings.Contains(got, "failed") {
			t.Errorf("got %q, want %q in it, and no row for a system that lacks rounds", got, want)
		}
	}
}

// slowTable is a cluster whose writes take 2 ms.
type slowTable struct {
	system.Table
	losesWrites bool
}

func (*slowTable) Leaders() []int              { return []int{0} }
func (*slowTable) Counters() map[string]uint64 { return nil }

func (s *slowTable) Write(_ context.Context, _, _ int, command []byte) error {
	time.Sleep(2 * time.Millisecond)
	if !s.losesWrites {
		s.Put(command)
	}
	return nil
}

func (s *slowTable) Read(_ context.Context, _, _ int, key []byte) ([]byte, error) {
	return s.Get(key), nil
}

func TestLoadMeasuresAndVerifies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := job{settings: settings{Time: time.Second}, cluster: &slowTable{}, warm: true}
		s := shape{kindWrite, 1, 1, 4, 0}
		if got, err := j.measure(s); err != nil || got[rateName] != 2000 || got[p50Name] != 2 {
			t.Errorf("measured %v, %v; want 2000 a second at 2 ms", got, err)
		}
		j.cluster = &slowTable{losesWrites: true}
		if _, err := j.measure(s); err == nil {
			t.Error("a cluster that loses writes was measured")
		}
	})
}

func TestLatenciesAreSampledFromTheWholeRun(t *testing.T) {
	c := client{took: make([]float64, 0, 1000)}
	for ms := range 100_000 {
		c.record(float64(ms))
	}
	middle := latency.Quantile(c.took, 0.5)
	if len(c.took) != 1000 || c.requests != 100_000 || middle < 35_000 || middle > 65_000 {
		t.Errorf("%d of %d latencies are kept, with a median of %.0f; want 1000 of 100000, and about 50000",
			len(c.took), c.requests, middle)
	}
}
