package detour

// The probes are sent in pairs, one directly and one by the detour. Each pair changes the detour's
// lead over the direct path. With these weights, the lead grows only if the direct path loses more
// than one probe in six, and at more than three times the odds of the detour.
const (
	pairsPerTick = 2

	// What a pair adds to the lead depends on which of its probes were echoed.
	onlyByDetour = 10
	onlyDirect   = -30
	alike        = -2 // both, or neither

	// headStart is the lead with which a detour begins if its path is accused.
	headStart = 40
	// clearLead is the lead from which a detour counts as better. Chance hardly ever takes one
	// there that loses as much as the direct path.
	clearLead = 150
	// keptLead is the most that it has from then on. A mended path takes that away in 20 ticks.
	keptLead = 80
)

// way is one of the two by which a probe travels. Its echo returns the same way.
type way int

const (
	directly way = iota
	byDetour
)

// pair is two probes with the same number.
type pair struct {
	number uint64
	// dueAt is when a probe without an echo counts as lost.
	dueAt    tick
	isEchoed [2]bool // by way
}

// comparison finds out whether a detour does clearly better than the direct path. The zero value
// knows nothing yet.
//
// Invariants:
//   - lead is between 0 and clearLead, or keptLead while isBetter holds.
//   - isBetter holds from when lead reaches clearLead until it is 0. The distance between the two
//     keeps a few lucky probes from changing the verdict.
type comparison struct {
	// waiting has the pairs that are not counted yet, the oldest first.
	waiting  []pair
	lead     int
	isBetter bool
	// hasSeenLoss says that a direct probe was lost in a trial that the detour has not won.
	hasSeenLoss bool
}

// noteEcho records the echo of a probe. It ignores one that comes too late.
func (c *comparison) noteEcho(number uint64, by way) {
	for i := range c.waiting {
		if c.waiting[i].number == number {
			c.waiting[i].isEchoed[by] = true
		}
	}
}

// advance counts the pairs whose outcome is known. It reports whether one of them has left the
// detour without a lead.
func (c *comparison) advance(now tick) (hasLost bool) {
	for len(c.waiting) > 0 {
		oldest := c.waiting[0]
		isComplete := oldest.isEchoed[directly] && oldest.isEchoed[byDetour]
		if !isComplete && now < oldest.dueAt {
			break
		}
		c.waiting = c.waiting[1:]
		c.count(oldest)
		hasLost = hasLost || c.lead == 0
	}
	return hasLost
}

func (c *comparison) count(p pair) {
	step := alike
	switch {
	case p.isEchoed[byDetour] && !p.isEchoed[directly]:
		step = onlyByDetour
	case p.isEchoed[directly] && !p.isEchoed[byDetour]:
		step = onlyDirect
	}
	c.lead = max(c.lead+step, 0)

	c.hasSeenLoss = !c.isBetter && (c.hasSeenLoss || !p.isEchoed[directly])
	c.isBetter = c.lead >= clearLead || (c.isBetter && c.lead > 0)
	if c.isBetter {
		c.lead = min(c.lead, keptLead)
	}
}
