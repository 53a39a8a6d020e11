package pace

import (
	"sync"
	"time"
)

// Request asks a keyspace's leader for credit.
type Request struct {
	Wanted time.Duration
	// Lacking is the least that the bucket lacks of being full, by the node's last Grant. It tells
	// a new leader what its predecessor has granted, so that an election gives no second burst.
	Lacking time.Duration
}

// Grant is the answer to a Request.
type Grant struct {
	Credit time.Duration
	// Lacking is what the bucket then lacks of being full. If that exceeds Burst, the credit was
	// granted in advance.
	Lacking time.Duration
}

// delay returns how long the node must wait before it uses the credit.
func (g Grant) delay() time.Duration { return max(g.Lacking-Burst, 0) }

// Bucket is a token bucket that holds up to Burst, and gains a second of credit each second. The
// zero value is full. It is safe for concurrent use.
type Bucket struct {
	mu sync.Mutex
	// fullAt is when the bucket will be full if nothing more is granted.
	fullAt time.Time
}

// Grant hands out what the bucket has, up to the wanted credit. If that is less than a portion, it
// grants the next portion in advance. So nodes that all want more are served in turn.
func (b *Bucket) Grant(q Request) Grant {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	lacking := max(b.fullAt.Sub(now), min(q.Lacking, Burst), 0)
	credit := max(min(q.Wanted, Burst-lacking), portion)
	lacking += credit
	b.fullAt = now.Add(lacking)
	return Grant{Credit: credit, Lacking: lacking}
}
