package quorum

import "slices"

// Size returns how many of n voters are a majority: more than half (thesis section 3.3). For n = 0
// it is 1, so that an empty set of voters agrees on nothing.
func Size(n int) int { return n/2 + 1 }

// Reached returns the highest value that a majority of the voters has reached, given every voter's
// value; 0 without voters. It reorders values and allocates nothing.
func Reached[M ~uint64](values []M) M {
	if len(values) == 0 {
		return 0
	}
	slices.Sort(values)
	// The last Size(n) values are those of a majority, and the lowest of them is what all of that
	// majority reached.
	return values[len(values)-Size(len(values))]
}

// Joint returns the highest value that a majority of each half of a joint configuration has
// reached. incoming and outgoing hold the values of the voters of each half. If outgoing is empty,
// the result is Reached(incoming). It reorders both.
func Joint[M ~uint64](incoming, outgoing []M) M {
	if len(outgoing) == 0 {
		return Reached(incoming)
	}
	return min(Reached(incoming), Reached(outgoing))
}
