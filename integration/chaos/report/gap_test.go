package report

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

const ms = time.Millisecond

// writesOf returns writes to the group "g" that start at from, then every step, and before to.
// Times are milliseconds.
func writesOf(from, to, step, latency time.Duration) (ops []Op) {
	for at := from; at < to; at += step {
		ops = append(ops, Op{Group: "g", Start: at * ms, End: (at + latency) * ms, Write: true})
	}
	return ops
}

// steady is a client that writes without a pause, so its last acknowledgement is at to.
func steady(from, to time.Duration) []Op { return writesOf(from, to, 10, 10) }

func edited(ops []Op, edit func(*Op)) []Op {
	for i := range ops {
		edit(&ops[i])
	}
	return ops
}

func failing(ops []Op) []Op { return edited(ops, func(op *Op) { op.Failed = true }) }

func samplesOf(ops ...[]Op) *Samples {
	s := new(Samples)
	for _, op := range slices.Concat(ops...) {
		s.Add(op)
	}
	return s
}

func TestGaps(t *testing.T) {
	gap := func(from, to time.Duration) Gap { return Gap{Group: "g", Start: from * ms, End: to * ms} }
	open := func(from, to time.Duration) Gap { return Gap{Group: "g", Start: from * ms, End: to * ms, Open: true} }
	for name, c := range map[string]struct {
		ops  [][]Op
		want []Gap
	}{
		"steady load":         {[][]Op{steady(0, 5000)}, nil},
		"light load":          {[][]Op{writesOf(0, 9000, 900, 5)}, nil},
		"a pause of the load": {[][]Op{steady(0, 1000), steady(9000, 9500)}, nil},
		"just too short":      {[][]Op{steady(0, 1030), writesOf(1030, 1031, 1, 199)}, nil},
		"just long enough":    {[][]Op{steady(0, 1030), writesOf(1030, 1031, 1, 200)}, []Gap{gap(1030, 1230)}},
		"one slow write":      {[][]Op{steady(0, 1030), writesOf(1030, 1031, 1, 1540), steady(2570, 3000)}, []Gap{gap(1030, 2570)}},
		"one client stuck":    {[][]Op{steady(0, 5000), failing(writesOf(1000, 1001, 1, 3000))}, nil},
		"failing fast":        {[][]Op{steady(0, 1000), failing(steady(1000, 4000)), steady(4000, 5000)}, []Gap{gap(1000, 4010)}},
		"pauses between tries": {
			[][]Op{steady(0, 1000), failing(writesOf(1000, 4000, 1000, 1)), steady(4000, 5000)},
			[]Gap{gap(1000, 4010)},
		},
		"slow to wake":        {[][]Op{steady(0, 1000), writesOf(9000, 9001, 1, 700)}, []Gap{gap(9000, 9700)}},
		"never back":          {[][]Op{steady(0, 1000), failing(steady(1000, 4000))}, []Gap{open(1000, 4000)}},
		"never there":         {[][]Op{failing(steady(500, 4000))}, []Gap{open(500, 4000)}},
		"load stops in a gap": {[][]Op{steady(0, 1000), failing(steady(1000, 2000)), steady(9000, 9500)}, []Gap{open(1000, 2000)}},
		"an old failure":      {[][]Op{steady(0, 1000), failing(steady(500, 510)), steady(1900, 2000)}, nil},
		"one write gets through": {
			[][]Op{failing(writesOf(0, 1, 1, 3000)), steady(1000, 1010), steady(3000, 3010)},
			[]Gap{gap(0, 1010), gap(1010, 3010)},
		},
		"reads and other groups do not help": {[][]Op{
			writesOf(1000, 1001, 1, 1000),
			edited(steady(0, 3000), func(op *Op) { op.Write = false }),
			edited(steady(0, 3000), func(op *Op) { op.Group = "h" }),
		}, []Gap{gap(1000, 2000)}},
	} {
		ops := slices.Concat(c.ops...)
		for seed := range uint64(5) {
			if diff := cmp.Diff(c.want, Run{Samples: samplesOf(ops)}.Gaps()); diff != "" {
				t.Errorf("%s, in order %d (-want +got):\n%s", name, seed, diff)
				break
			}
			rand.New(rand.NewPCG(seed, 0)).Shuffle(len(ops), func(i, j int) { ops[i], ops[j] = ops[j], ops[i] })
		}
	}
}

func TestCauses(t *testing.T) {
	samples := samplesOf(writesOf(10_000, 10_001, 1, 2000))
	fault := func(from, to time.Duration) Fault { return Fault{Start: from * ms, End: to * ms} }
	for name, c := range map[string]struct {
		faults []Fault
		want   []int
	}{
		"active":                      {[]Fault{fault(5000, 11_000)}, []int{0}},
		"just after the last write":   {[]Fault{fault(10_005, 15_000)}, []int{0}},
		"a second one prolongs it":    {[]Fault{fault(9000, 15_000), fault(11_000, 0)}, []int{0, 1}},
		"just healed":                 {[]Fault{fault(5000, 9000)}, []int{0}},
		"a moment just before":        {[]Fault{fault(9500, 0)}, []int{0}},
		"active goes before healed":   {[]Fault{fault(5000, 9000), fault(9900, 13_000)}, []int{1}},
		"long healed, or yet to come": {[]Fault{fault(5000, 7000), fault(12_001, 13_000)}, nil},
	} {
		if got := (Run{Samples: samples, Faults: c.faults}).Gaps()[0].Causes; !slices.Equal(got, c.want) {
			t.Errorf("%s: the causes are %v, want %v", name, got, c.want)
		}
	}
}

func TestKinds(t *testing.T) {
	r := Run{Samples: samplesOf(
		writesOf(10_000, 10_001, 1, 1000), edited(writesOf(10_000, 10_001, 1, 1500), func(op *Op) { op.Group = "h" }),
		writesOf(20_000, 20_001, 1, 3000), steady(30_000, 35_000), steady(50_000, 55_000),
	)}
	add := func(kind string, family Family, starts ...time.Duration) {
		for _, at := range starts {
			r.Faults = append(r.Faults, Fault{
				Kind:   kind,
				Family: family,
				Start:  at * time.Second,
				End:    (at + 4) * time.Second,
			})
		}
	}
	add("jump", Clock, 40)
	add("loss|dup", Network, 50)
	add("cut", Network, 21)
	add("kill", Process, 10, 20, 30, 40)
	want := `| fault | count | under load | with a gap | shared cause | median gap | worst gap |
|---|--:|--:|--:|--:|--:|--:|
| kill | 4 | 3 | 2 | 1 | 1.50 s | 3.00 s |
| cut | 1 | 1 | 1 | 1 | 3.00 s | 3.00 s |
| loss\|dup | 1 | 1 | 0 | 0 | < 0.20 s | < 0.20 s |
| jump | 1 | 0 | 0 | 0 | no load | no load |
`
	if diff := cmp.Diff(want, Markdown(r.Kinds())); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestQuantiles(t *testing.T) {
	s := samplesOf(failing(writesOf(0, 500, 1, 9000)))
	for i := range time.Duration(1000) {
		s.Add(Op{End: (i + 1) * ms})
	}
	sum := s.sum(span{0, time.Minute})
	for q, want := range map[float64]time.Duration{0.5: 500 * ms, 0.99: 990 * ms} {
		if got := sum.quantile(q); got < want*95/100 || got > want*105/100 {
			t.Errorf("the quantile %v is %v, want %v", q, got, want)
		}
	}
	if sum.succeeded != 1000 || sum.failed != 500 {
		t.Errorf("%d succeeded and %d failed, want 1000 and 500", sum.succeeded, sum.failed)
	}
}
