package latency

import (
	"cmp"
	"slices"
)

// Quantile sorts values in place, and returns the one that the share q of them is below. It returns
// zero if there are none.
func Quantile[T cmp.Ordered](values []T, q float64) (zero T) {
	if len(values) == 0 {
		return zero
	}
	slices.Sort(values)
	return values[min(len(values)-1, int(q*float64(len(values))))]
}
