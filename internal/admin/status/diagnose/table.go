package diagnose

import (
	"slices"
	"sync"
	"time"
)

// Table records the clients and slow requests of one keyspace at one node. It is safe for
// concurrent use. The node's Recorder bounds the memory of all its tables together, and regularly
// drops their old records.
//
// A keyspace may have any number of clients, and the table has space for few. Each client has a
// weight, the estimated CPU time of its requests. The table keeps the heavy clients by the
// Space-Saving algorithm: a new client replaces the lightest one and inherits its weight, so a
// steady client rises above those that come and go.
//
// Invariants:
//  1. Only the weight is inherited, so the counts of a client are never too high. The counts of a
//     replaced client move to records.others.
//  2. A table is registered with the Recorder if and only if it has records. A table without
//     records has no memory reserved.
//  3. Recorder.mu may be taken under Table.mu, and never the other way round.
type Table struct {
	recorder *Recorder
	keyspace string

	mu      sync.Mutex
	records *records
	// reserved is how many bytes the table has reserved from the Recorder for its records.
	reserved int64
	// log limits how many lines are logged for this keyspace.
	log logLimit
}

// records are the contents of a Table.
type records struct {
	// The counts cover the last five minutes (the constant windowMinutes). They are kept in rings
	// with a slot for each minute: minute m has the slot m%windowMinutes. The field minute is the
	// latest minute in the rings, counted from Recorder.started. others is the ring for the
	// requests of clients that have no record.
	minute  int64
	clients []weightedClient
	others  [windowMinutes]Counts
	// slow has the slow requests, oldest first.
	slow []*slowRecord
}

// weightedClient is a client with the hash of its identity and its weight. These two are stored
// inline, so that findOrAddClient scans contiguous memory.
type weightedClient struct {
	hash   uint64
	weight int64
	*client
}

// Count adds the request r to the counts of its client. It allocates, and takes the Recorder's
// lock, only when the table grows.
func (t *Table) Count(r *Request) {
	// The first request on a connection (r.Peer) also counts the connection. The Load comes first
	// so that later requests only read the shared flag.
	if p := r.Peer; !p.counted.Load() && !p.counted.Swap(true) {
		r.Connects = 1
	}
	hash, load := r.clientHash(), r.load()
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.ensureRecords(r.Ended) {
		return
	}
	slot := int(t.records.minute % windowMinutes)
	if c := t.findOrAddClient(hash, r); c != nil {
		// load is the request's estimated CPU time. A list, which is a read of a range of keys,
		// gets extra weight, so that a client with cheap lists is not displaced by many writers.
		c.weight += load + listWeight*r.Lists
		c.count(r, slot, load)
	} else {
		t.records.others[slot].add(&r.Counts)
	}
}

// ensureRecords creates the records if necessary, and drops the expired ones. It reports false if
// the Recorder grants no memory for them.
func (t *Table) ensureRecords(now time.Time) bool {
	if t.records == nil {
		if !t.grow(tableMemory) {
			return false
		}
		t.records = &records{minute: t.recorder.minuteOf(now)}
		t.recorder.register(t)
	}
	t.advance(now)
	return true
}

// findOrAddClient returns the record of the client with this hash. A new client gets a new record
// if there is room, and otherwise takes over that of the lightest client. findOrAddClient returns
// nil if the node has no memory even for one record.
func (t *Table) findOrAddClient(hash uint64, r *Request) *weightedClient {
	all := t.records
	var lightest *weightedClient
	for i := range all.clients {
		if c := &all.clients[i]; c.hash == hash {
			return c
		} else if lightest == nil || c.weight < lightest.weight {
			lightest = c
		}
	}
	if len(all.clients) < maxClients && t.grow(clientMemory) {
		all.clients = append(all.clients, weightedClient{client: new(client)})
		lightest = &all.clients[len(all.clients)-1]
	}
	// lightest is now either the new, empty record or that of the lightest client. Hand it over to
	// the new client. The old client's counts move to others, and its weight stays.
	if lightest != nil {
		for i := range windowMinutes {
			all.others[i].add(&lightest.counts[i])
		}
		lightest.hash = hash
		lightest.reset(r)
	}
	return lightest
}

// grow reserves more memory for the records, and reports whether it was granted.
func (t *Table) grow(bytes int64) bool {
	if !t.recorder.reserve(bytes, t.reserved) {
		return false
	}
	t.reserved += bytes
	return true
}

// shrinkTo lowers the table's reservation to bytes, and gives the rest back to the Recorder.
func (t *Table) shrinkTo(bytes int64) {
	t.recorder.release(t.reserved - bytes)
	t.reserved = bytes
}

// advance drops what has become too old, if a new minute has begun.
func (t *Table) advance(now time.Time) {
	all, minute := t.records, t.recorder.minuteOf(now)
	if minute <= all.minute {
		return
	}

	// Empty the slot of each minute that has begun since the last call, going at most once around
	// the ring.
	for m := max(all.minute, minute-windowMinutes) + 1; m <= minute; m++ {
		all.others[m%windowMinutes] = Counts{}
		for _, c := range all.clients {
			c.beginMinute(int(m % windowMinutes))
		}
	}

	// Compute the weights again from the counts that are left. Then drop the idle clients and the
	// old slow requests.
	all.minute = minute
	for i := range all.clients {
		sum := total(&all.clients[i].counts)
		all.clients[i].weight = sum.load() + listWeight*sum.Lists
	}

	all.clients = slices.DeleteFunc(all.clients, func(c weightedClient) bool { return c.weight == 0 })
	all.slow = slices.DeleteFunc(all.slow, func(s *slowRecord) bool {
		return minute-s.minute > int64(slowRetention/time.Minute)
	})
	t.shrinkTo(int64(tableMemory + len(all.clients)*clientMemory + len(all.slow)*slowMemory))
}

// dropExpired drops old records, and gives back all memory if none is left.
func (t *Table) dropExpired(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if all := t.records; all != nil {
		t.advance(now)
		if len(all.clients)+len(all.slow) == 0 && total(&all.others) == (Counts{}) {
			t.drop()
		}
	}
}

// Clear drops all records. It is for a keyspace that was deleted.
func (t *Table) Clear() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.drop()
}

func (t *Table) drop() {
	t.records = nil
	t.shrinkTo(0)
	t.recorder.unregister(t)
}

// Report returns the table's clients and slow requests. It is this node's part of the report that
// Gather builds.
func (t *Table) Report() (r Report) {
	t.mu.Lock()
	defer t.mu.Unlock()
	all, now := t.records, time.Now()
	if all == nil {
		return r
	}
	t.advance(now)
	// The rings cover the full minutes before this one, and the part of this one that has passed.
	window := (windowMinutes-1)*time.Minute + now.Sub(t.recorder.started)%time.Minute
	for _, c := range all.clients {
		r.Clients = append(r.Clients, c.report(now, window))
	}
	for _, s := range all.slow {
		r.Slow = append(r.Slow, s.SlowRequest)
	}
	r.Others = total(&all.others)
	return r
}
