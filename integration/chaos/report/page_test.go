package report

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

var keep = flag.String("keep", "", "a directory that gets the pages of the made-up runs, to look at")

// fakeRun returns a run of five nodes and four groups with a fault about every seven seconds.
func fakeRun(length time.Duration) Run {
	random := rand.New(rand.NewPCG(1, 2))
	upTo := func(d time.Duration) time.Duration { return time.Duration(random.Int64N(int64(d))) }
	r := Run{
		Title: "a made-up run", Seed: 7, Length: length, Samples: new(Samples),
		Command: fmt.Sprintf("scripts/chaos.sh --time %v --nodes 5 --faults all --seed 7", length),
		Facts:   []Fact{{"nodes", "5"}}, LeftOut: []string{"rolling upgrades: there is no older version"},
		Judges: []Judge{
			{"linearizable", true, "412 histories"},
			{"nothing lost", true, "all acknowledged writes were read back"},
		},
	}
	kinds := []Fault{
		{Kind: "kill", Family: Process},
		{Kind: "pause", Family: Process},
		{Kind: "partition", Family: Network},
		{Kind: "one-way partition", Family: Network},
		{Kind: "power cut", Family: Disk},
		{Kind: "slow disk", Family: Disk},
		{Kind: "clock jump", Family: Clock},
		{Kind: "drain", Family: Members},
	}
	for at := 4 * time.Second; at < length-10*time.Second; at += 2*time.Second + upTo(10*time.Second) {
		f := kinds[random.IntN(len(kinds))]
		f.Start, f.End, f.Nodes = at, at+2*time.Second+upTo(6*time.Second), []int{1 + random.IntN(5)}
		if f.Family == Network {
			f.Nodes = append(f.Nodes, f.Nodes[0]%5+1)
		}
		r.Faults = append(r.Faults, f)
	}

	for i, group := range []string{"kv 1", "kv 2", "keyspace registry", "keyspace locks"} {
		leader, faults := i+1, r.Faults
		r.Leaders = append(r.Leaders, Leader{group, 0, leader})
		for at := time.Duration(0); at < length-50*ms; {
			op := Op{Group: group, Start: at, End: at + 2*ms + upTo(upTo(20*ms)+1), Write: true}
			if len(faults) > 0 && faults[0].Start <= at {
				if f := faults[0]; f.Nodes[0] == leader && f.Family != Clock {
					op.End, op.Failed, leader = at+time.Second+upTo(
						upTo(3*time.Second)+1,
					), true, (leader+random.IntN(4))%5+1
					r.Leaders = append(r.Leaders, Leader{group, at, 0}, Leader{group, op.End, leader})
				}
				faults = faults[1:]
			}
			r.Samples.Add(op)
			at = op.End + upTo(40*ms)
		}
	}
	return r
}

func render(t *testing.T, name string, r Run) string {
	var page strings.Builder
	if err := r.WriteHTML(&page); err != nil {
		t.Fatal(err)
	}
	if *keep != "" {
		if err := os.WriteFile(filepath.Join(*keep, name+".html"), []byte(page.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	// ZgotmplZ is what html/template writes for a value that it refuses.
	for _, bad := range []string{"NaN", "Inf", "ZgotmplZ", "<script", "src=", "http"} {
		if strings.Contains(page.String(), bad) {
			t.Errorf("the page %s contains %q", name, bad)
		}
	}
	return page.String()
}

func wantIn(t *testing.T, page string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(page, part) {
			t.Errorf("the page lacks %q", part)
		}
	}
}

func TestPageStaysSmall(t *testing.T) {
	for length, want := range map[time.Duration]struct{ bytes, pictures int }{
		2 * time.Minute: {60_000, 1},
		2 * time.Hour:   {800_000, 4},
	} {
		r := fakeRun(length)
		page := render(t, length.String(), r)
		if got := strings.Count(page, "<svg"); len(page) > want.bytes || got != want.pictures {
			t.Errorf("the page of %v has %d bytes and %d pictures, want %+v", length, len(page), got, want)
		}
		wantIn(t, page, "<title>Passed", r.Command, r.LeftOut[0], r.Judges[1].Detail, "keyspace locks")
	}
}

func TestPageShowsAGapWithItsCauseOnOneAxis(t *testing.T) {
	gap := func(group string, length time.Duration) []Op {
		return edited(writesOf(10_000, 10_001, 1, length), func(op *Op) { op.Group = group })
	}
	page := render(t, "gap", Run{
		// a second is ten units wide
		Length: 105 * time.Second, Samples: samplesOf(gap("a", 1000), gap("b", 2500)),
		Faults: []Fault{{
			Kind:   "cut",
			Family: Network,
			Nodes:  []int{2, 3},
			Start:  10 * time.Second,
			End:    15 * time.Second,
		}},
		Leaders: []Leader{{"a", 10 * time.Second, 4}},
	})
	wantIn(t, page, "<tr><td>0:10.0<td>2.50 s<td>a, b<td>cut (nodes 2, 3)", ">node 2<", ">node 3<",
		`class="c1" d="M230 `, `class="gap" d="M230 `, `class="leader0" d="M230 `)
}

func TestPageLeavesOutTheShortestOfVeryManyGaps(t *testing.T) {
	page := render(t, "busy", Run{
		Samples: samplesOf(writesOf(0, 7_000_000, 1000, 300), writesOf(7_100_000, 7_100_001, 1, 4000)),
	})
	wantIn(t, page, "The 5501 shortest", "<td>1:58:20.0<td>4.00 s")
	if len(page) > 800_000 {
		t.Errorf("the page has %d bytes", len(page))
	}
}

func TestVerdict(t *testing.T) {
	wantIn(t, render(t, "empty", Run{}), "<title>Failed", "No judge")
	r := fakeRun(20 * time.Second)
	r.Judges = append(r.Judges, Judge{"watches", false, "revision 9 is missing\nthe key was <script>"})
	r.Faults = append(r.Faults, Fault{Kind: "<script>", Detail: "</title><script>", Start: time.Second})
	wantIn(t, render(t, "failed", r), "<title>Failed", "1 of 3", "the key was &lt;script&gt;", ">cluster<")
}
