package detour

import "math/bits"

const (
	// A detour ends when proofLength probes in a row are echoed. A path that loses a fifth of its
	// packets passes that test about once in ten minutes, and one that loses half never does.
	probesPerTick = 2
	proofLength   = 30
	// Among the latest maxUnderWay echoes a gap is no loss, because a sound path may reorder them.
	maxUnderWay = 2 * probesPerTick
)

// proof collects the echoes that show a direct path to be mended. The zero value has none.
type proof struct {
	// newest is the highest number of an echo. Bit i of echoed stands for the probe newest-i.
	newest, echoed uint64
}

func (p *proof) add(number uint64) {
	if number > p.newest {
		p.echoed <<= number - p.newest
		p.newest = number
	}
	p.echoed |= 1 << (p.newest - number)
}

// isComplete reports whether enough of the latest probes in a row were echoed.
func (p *proof) isComplete() bool {
	for underWay := range maxUnderWay + 1 {
		if bits.TrailingZeros64(^(p.echoed >> underWay)) >= proofLength {
			return true
		}
	}
	return false
}
