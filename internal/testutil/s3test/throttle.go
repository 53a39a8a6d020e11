package s3test

import (
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// These faults ask for fewer requests, as Amazon does and as Google and many proxies do.
var (
	SlowDown        = Refuse(http.StatusServiceUnavailable, "SlowDown")
	TooManyRequests = Answer(http.StatusTooManyRequests, "")
)

// Above limits f to the requests that exceed perSecond within one second.
func (f Fault) Above(perSecond int) Fault {
	var mu sync.Mutex
	var began time.Time
	var seen int
	return f.If(func(*http.Request) bool {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(began) >= time.Second {
			began, seen = time.Now(), 0
		}
		seen++
		return seen > perSecond
	})
}

// Counted adds each request that reaches f to n.
func (f Fault) Counted(n *atomic.Int64) Fault {
	return func(w http.ResponseWriter, r *http.Request, healthy http.Handler) {
		n.Add(1)
		f(w, r, healthy)
	}
}
