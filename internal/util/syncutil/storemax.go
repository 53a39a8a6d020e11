package syncutil

// number is an atomic.Int64 or an atomic.Uint64.
type number[T any] interface {
	Load() T
	CompareAndSwap(was, to T) bool
}

// StoreMax moves n up to the given value and reports whether it moved. It never lowers n.
func StoreMax[T int64 | uint64](n number[T], to T) bool {
	for was := n.Load(); was < to; was = n.Load() {
		if n.CompareAndSwap(was, to) {
			return true
		}
	}
	return false
}
