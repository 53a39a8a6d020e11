// Package bell wakes a goroutine that waits on a channel of capacity 1.
package bell

// Ring never blocks. Rings that the receiver has not taken yet count as one.
func Ring(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}
