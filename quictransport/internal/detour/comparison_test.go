package detour

import (
	"math/rand/v2"
	"testing"
)

// losses are the shares of the probes that get no echo, by way.
type losses [2]float64

// countUntil counts random pairs until isDone holds, but at most limit. It returns their number.
func (c *comparison) countUntil(dice *rand.Rand, lost losses, limit int, isDone func() bool) (pairs int) {
	for ; pairs < limit && !isDone(); pairs++ {
		c.count(pair{isEchoed: [2]bool{dice.Float64() >= lost[directly], dice.Float64() >= lost[byDetour]}})
	}
	return pairs
}

func TestOnlyAClearlyBetterDetourWinsItsTrial(t *testing.T) {
	const trials = 1000
	for name, c := range map[string]struct {
		lost        losses
		least, most int
	}{
		"a cut":                        {losses{1, 0}, trials, trials},
		"a cut beside a lossy detour":  {losses{1, 0.2}, trials, trials},
		"a quarter is lost both ways":  {losses{0.44, 0}, 990, trials},
		"a quarter is lost one way":    {losses{0.25, 0}, 900, trials},
		"no loss":                      {losses{0, 0}, 0, 0},
		"a little is lost":             {losses{0.06, 0}, 0, 0},
		"the own link loses some":      {losses{0.12, 0.12}, 0, 0},
		"the own link loses much":      {losses{0.36, 0.36}, 0, 1},
		"the own link loses half":      {losses{0.75, 0.75}, 0, 1},
		"the detour loses more":        {losses{0.36, 0.6}, 0, 0},
		"the detour passes only small": {losses{0.36, 1}, 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			dice, wins := rand.New(rand.NewPCG(1, 2)), 0
			for range trials {
				ways := comparison{lead: headStart}
				ways.countUntil(dice, c.lost, 10_000, func() bool { return ways.isBetter || ways.lead == 0 })
				if ways.isBetter {
					wins++
				}
			}
			if wins < c.least || wins > c.most {
				t.Errorf("the detour has won %d trials, want %d to %d", wins, c.least, c.most)
			}
		})
	}
}

func TestDetourLastsOnlyWhileItIsBetter(t *testing.T) {
	const trials, second, minute = 200, 10 * pairsPerTick, 600 * pairsPerTick
	for name, c := range map[string]struct {
		lost losses
		// least and most bound the mean number of pairs, of which a minute's are counted.
		least, most int
	}{
		"the path is mended":          {losses{0, 0}, 2 * second, 2 * second},
		"the own link loses 6 %":      {losses{0.12, 0.12}, 0, 2 * second},
		"the own link loses 20 %":     {losses{0.36, 0.36}, 0, 2 * second},
		"the path alone loses 3 %":    {losses{0.06, 0}, second, 4 * second},
		"the path alone loses 6 %":    {losses{0.12, 0}, second, 8 * second},
		"a quarter is lost one way":   {losses{0.25, 0}, minute * 3 / 4, minute},
		"a quarter is lost both ways": {losses{0.44, 0}, minute * 99 / 100, minute},
	} {
		t.Run(name, func(t *testing.T) {
			dice, pairs := rand.New(rand.NewPCG(1, 2)), 0
			for range trials {
				ways := comparison{lead: keptLead, isBetter: true}
				pairs += ways.countUntil(dice, c.lost, minute, func() bool { return !ways.isBetter })
			}
			if mean := pairs / trials; mean < c.least || mean > c.most {
				t.Errorf("the detour has lasted for %d pairs, want %d to %d", mean, c.least, c.most)
			}
		})
	}
}

func TestEchoesCountInAnyOrderUntilTheyAreDue(t *testing.T) {
	ways := comparison{lead: headStart, waiting: []pair{{number: 1, dueAt: 5}, {number: 2, dueAt: 5}}}
	ways.noteEcho(2, directly)
	ways.noteEcho(2, byDetour)
	ways.noteEcho(1, byDetour)
	ways.advance(4)
	if ways.lead != headStart {
		t.Errorf("while an echo may still come, the lead is %d", ways.lead)
	}
	ways.advance(5)
	if want := headStart + onlyByDetour + alike; ways.lead != want {
		t.Errorf("the lead is %d, want %d", ways.lead, want)
	}
}

func TestLossAccusesAgainOnlyAfterARest(t *testing.T) {
	for _, isEchoed := range []bool{false, true} {
		p := newPath(2, 0)
		p.accuse(0)
		for range headStart {
			p.ways.waiting = append(p.ways.waiting, pair{isEchoed: [2]bool{isEchoed, isEchoed}})
		}
		p.compare(0)

		now := tick(0)
		for ; !p.isAccused(now) && now < 2*restTime; now++ {
			p.observe(Reading{Sent: 100 * uint64(now), Lost: 25 * uint64(now)}, now)
		}
		// A trial that has seen no loss says nothing about a cure for it.
		if hasRested := now > restTime; hasRested == isEchoed || !p.isAccused(now) {
			t.Errorf("echoes: %t, accused after %d ticks", isEchoed, now)
		}
	}
}
