package syncutil

// Notify never blocks. Rings that the receiver has not taken yet count as one.
func Notify(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}
