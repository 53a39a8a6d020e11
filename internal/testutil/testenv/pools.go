package testenv

import "runtime"

// EmptyPools drops what every sync.Pool holds. Package client pools channels, and a channel must
// not pass into or out of a bubble. So call this before and after a bubble that has such a client.
func EmptyPools() {
	runtime.GC()
	runtime.GC() // a sync.Pool keeps its objects through one collection
}
