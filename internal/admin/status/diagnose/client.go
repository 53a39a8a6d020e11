package diagnose

import (
	"bytes"
	"time"
)

// client records the requests of one client (an Identity) over the last few minutes, and the keys
// and ranges that it reads most. It has a fixed size, so the Table of a keyspace's clients can
// reuse it for another client without an allocation.
//
// All counts are kept in rings with one slot for each minute. When a minute begins, beginMinute
// empties the oldest slot, so the sum of a ring covers the last few minutes.
//
// There is room for only a few keys and ranges. Each has a weight, which is the estimated CPU time
// (the load) of reading it. A new one replaces the one with the lowest weight.
type client struct {
	// peer describes the client's connection, and login is the user that it has logged in as. since
	// is when this record began.
	peer  *Peer
	login inlineText
	since time.Time
	// counts has a slot for each minute, and is used as a ring.
	counts [windowMinutes]Counts
	port   portVote
	// The field lists counts the reads of ranges, and the field gets those of single keys. They are
	// separate, so that a flood of single reads displaces no range.
	lists [maxLists]rangeCount
	gets  [maxGets]rangeCount
}

// inlineText holds the beginning of a key or name in an array, which needs no allocation. A report
// shows at most maxKeyBytes of a key. inlineText holds one byte more, which tells whether the key
// is longer.
type inlineText struct {
	size uint8
	data [maxKeyBytes + 1]byte
}

func (t *inlineText) set(b []byte)  { t.size = uint8(copy(t.data[:], b)) }
func (t *inlineText) bytes() []byte { return t.data[:t.size] }

// portVote finds the client's TCP port that causes more than half of the load, if there is one. The
// port tells apart the processes or connections of one client.
//
// It uses the Boyer-Moore majority vote. port is the current candidate. Its own load raises lead,
// and the load of any other port lowers it. When lead is used up, that other port becomes the
// candidate. If no port has a majority, the result is just some recent port.
type portVote struct {
	port uint16
	lead int64
}

func (m *portVote) vote(port uint16, load int64) {
	if port == m.port {
		m.lead += load
	} else {
		m.lead -= load
		if m.lead <= 0 {
			m.port, m.lead = port, -m.lead
		}
	}
}

// rangeCount counts the reads of one range or key. times is the number of reads and keys the number
// of keys returned, each with a slot for each minute.
//
// weight is the estimated cost of the reads. When there is no free rangeCount, a new range replaces
// the one with the lowest weight and inherits that weight, so that it is not the next to be
// replaced.
type rangeCount struct {
	key, end    inlineText
	times, keys [windowMinutes]int64
	port        portVote
	weight      int64
}

// reset makes c an empty record for the client that has sent r.
func (c *client) reset(r *Request) {
	*c = client{}
	c.peer = r.Peer
	c.since = r.Ended
	c.login.size = uint8(copy(c.login.data[:], r.Login))
}

// count adds the request r to the given minute's slot of the rings. load is the estimated cost
// of r.
func (c *client) count(r *Request, slot int, load int64) {
	c.counts[slot].add(&r.Counts)
	c.port.vote(r.Peer.port, load)
	if r.Gets+r.Lists == 0 || len(r.Key) == 0 {
		return
	}
	ranges := c.gets[:]
	if r.Lists > 0 {
		ranges = c.lists[:]
	}
	read := findOrAddRange(ranges, clipped(r.Key), clipped(r.End))
	read.times[slot]++
	read.keys[slot] += r.Keys
	read.weight += load
	read.port.vote(r.Peer.port, 1)
}

// findOrAddRange returns the count of a range among ranges. If the range has none, it takes the
// place of the one with the lowest weight.
//
// The pages of a paginated list begin at different keys and share their end. So ranges with the
// same end count as one range, which begins at the lowest of their keys.
func findOrAddRange(ranges []rangeCount, key, end []byte) *rangeCount {
	lightest := &ranges[0]
	for i := range ranges {
		r := &ranges[i]
		order := bytes.Compare(key, r.key.bytes())
		// Ranges match by their end. Single keys have no end, and must be equal.
		if bytes.Equal(end, r.end.bytes()) && (len(end) > 0 || order == 0) {
			if order < 0 {
				r.key.set(key)
			}
			return r
		}
		if r.weight < lightest.weight {
			lightest = r
		}
	}

	*lightest = rangeCount{weight: lightest.weight}
	lightest.key.set(key)
	lightest.end.set(end)
	return lightest
}

// ranges iterates over all counts of lists and gets, including the unused ones.
func (c *client) ranges(yield func(*rangeCount) bool) {
	for i := range c.lists {
		if !yield(&c.lists[i]) {
			return
		}
	}
	for i := range c.gets {
		if !yield(&c.gets[i]) {
			return
		}
	}
}

// beginMinute empties a slot of the rings for a new minute, and computes each weight again from the
// remaining minutes. It also restarts the votes on ports. Otherwise the port of a connection that
// has ended would stay the candidate for a long time.
func (c *client) beginMinute(slot int) {
	c.counts[slot], c.port.lead = Counts{}, 0
	for r := range c.ranges {
		r.times[slot], r.keys[slot], r.port.lead = 0, 0, 0
		r.weight = readLoad(r.totals())
		if r.weight == 0 {
			*r = rangeCount{}
		}
	}
}

func (r *rangeCount) totals() (times, keys int64) {
	for i := range windowMinutes {
		times, keys = times+r.times[i], keys+r.keys[i]
	}
	return times, keys
}

// total adds up the counts of all minutes in a ring.
func total(ring *[windowMinutes]Counts) (sum Counts) {
	for i := range ring {
		sum.add(&ring[i])
	}
	return sum
}

// report describes c. window is the time that the rings cover.
func (c *client) report(now time.Time, window time.Duration) Client {
	out := Client{
		Identity: c.peer.identityWith(string(c.login.bytes())),
		Counts:   total(&c.counts),
		Port:     c.port.port,
	}
	// The counts cover the window, or less for a client that is newer than that.
	out.Seconds = max(1, int64(min(window, now.Sub(c.since)).Round(time.Second)/time.Second))
	for r := range c.ranges {
		// Report a range or key that was read repeatedly. After a single read, report it only if it
		// is a range, or the client's only get. A key that was read once among many gets tells
		// nothing, since it has its place only because it came last.
		if times, keys := r.totals(); times > 1 || (times == 1 && (r.end.size > 0 || out.Gets == 1)) {
			out.Reads = append(out.Reads, Read{
				Range: rangeText(r.key.bytes(), r.end.bytes()),
				Times: times,
				Keys:  keys,
				Port:  r.port.port,
			})
		}
	}
	return out
}
