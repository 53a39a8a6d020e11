package phrase

import "fmt"

// Size formats a number of bytes for people, as in "1.5 MiB".
func Size(n int64) string {
	for i, unit := range []string{"GiB", "MiB", "KiB"} {
		// The units are 2^30, 2^20 and 2^10 bytes.
		if size := int64(1) << (30 - 10*i); n >= size {
			return fmt.Sprintf("%.1f %s", float64(n)/float64(size), unit)
		}
	}
	return fmt.Sprintf("%d B", n)
}
