package latency

import (
	"cmp"
	"slices"
)

// Quantile sorts values in place, and returns their q-quantile, for q from 0 to 1. It returns zero
// if there are no values.
func Quantile[T cmp.Ordered](values []T, q float64) (zero T) {
	if len(values) == 0 {
		return zero
	}
	slices.Sort(values)
	return values[min(len(values)-1, int(q*float64(len(values))))]
}
