// Package pace holds the writes of a keyspace to its setting write-rate, at all nodes together.
//
// The keyspace's leader has the one Bucket, in memory. Each node at which clients write has a
// Pacer, which draws credit from that bucket ahead of need. A write pays from the node's credit
// before it is proposed, so neither the log nor a replica knows of the rate.
//
// Credit is counted in time, not in bytes: at 1 MiB/s, a write of 256 KiB costs a quarter of a
// second. So the bucket need not know the rate, and nothing is converted when the rate changes.
//
// In T seconds a keyspace writes at most its rate times (T + 10 + the number of nodes), plus one
// request for each node. A node that gets no answer from the leader keeps to the rate by itself,
// and so adds to that for as long as it lasts.
//
// server/DESIGN.md#the-write-rate gives the reasons.
package pace

import "time"

const (
	// LeastBytes is what a smaller write counts as.
	LeastBytes = 1 << 10
	// SmallBytes is the size of the largest write that pays in one piece. A larger one pays in
	// slices of this size.
	SmallBytes = 16 << 10
	// Burst is how much of its rate a keyspace may save up.
	Burst = 10 * time.Second

	// portion is the least credit that the bucket grants. So a keyspace at its rate causes ten
	// calls a second, however many nodes ask.
	portion = 100 * time.Millisecond
	// held is the credit that a node asks for. It asks again when half of that is left.
	held = time.Second
	// patience is how long a node waits for an answer before it keeps to the rate by itself.
	patience = 500 * time.Millisecond
)

// Counted returns the bytes that a write of this size counts as.
func Counted(size int64) int64 { return max(size, LeastBytes) }

// cost returns the credit that so many bytes take at a rate of bytes a second.
func cost(bytes int64, rate uint64) time.Duration {
	return time.Duration(float64(bytes) / float64(rate) * float64(time.Second))
}
