package syncutil

// Notify signals a channel of capacity 1, and never blocks. Signals that the receiver has not taken
// yet count as one.
func Notify(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}
