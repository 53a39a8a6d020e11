package etcd

import (
	"context"
	"slices"
	"time"

	"flotilla/internal/util/budget"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/watch"
	"flotilla/server/internal/activity"
)

// Connections, streams and watches last for as long as their clients like, so whoever has filled a
// node would keep it. This file lets a client that finds no room wait for a moment, while the node
// evicts connections of keyspaces that hold far more. eviction.go chooses and closes those.
//
// The room is bounded by one of four limits: the node's connections, which also stand for its open
// files, its streams, its watches, and the long-lived part of its memory budget. Nothing waits
// until one of them has refused a client.

const (
	// maxRoomWait is the longest that a claim waits. It allows for three rounds of evictions, and
	// is below the five seconds that clients usually allow for connecting.
	maxRoomWait = 3*idleTime + idleTime/2
	// maxClaims bounds the waiting claims. Each looks for room once in roomPollInterval.
	maxClaims        = 256
	roomPollInterval = 20 * time.Millisecond
)

// claim is the wish for one more connection, stream or watch, which a limit has refused.
type claim struct {
	limit  activity.Limit
	amount int64
	// spare is the room for the claims that are likely to follow. An eviction frees that too if it
	// can, but the claim does not wait for it.
	spare int64
	// holder is the keyspace of the claiming connection's limitScope. alsoFor has the keyspaces
	// that the connection may be working for. The claim counts as one of whichever holds most, or a
	// client could have its own connections evicted, again and again.
	holder  string
	alsoFor []string
	// lack returns how much of the node's room must become free, so that the holder can have the
	// wanted amount. It is negative if there is room to spare. ok is false if no room would help,
	// because a limit of the keyspace or of the connection is reached.
	lack func(wanted int64) (lack int64, ok bool)
}

func memoryClaim(account *budget.Account, purpose budget.Purpose, bytes int64) *claim {
	lack := func(wanted int64) (int64, bool) { return budget.Lack(account, purpose, wanted), true }
	return &claim{limit: activity.Memory, amount: bytes, lack: lack}
}

// awaitRoom waits until there is room for cl and take has succeeded, and reports whether it has. It
// gives up as soon as no eviction can bring that about. Earlier claims are served first.
//
// l.mu is held, also while take runs, but not during the wait. take does not run after ctx
// has ended.
func (l *listener) awaitRoom(ctx context.Context, cl *claim, take func() bool) bool {
	if len(l.claims) >= maxClaims {
		return false
	}
	l.claims = append(l.claims, cl)
	defer func() {
		l.claims = slices.DeleteFunc(l.claims, func(other *claim) bool { return other == cl })
	}()

	began := time.Now()
	var nextEviction time.Duration
	for waited := time.Duration(0); waited < maxRoomWait; waited = time.Since(began) {
		lack, ok := l.lackInLine(cl)
		if ok && lack <= 0 {
			if take() {
				clear(l.censuses) // They may count on room that is now taken.
				return true
			}
			// Either another client was quicker, or the refusal has another cause.
			lack, ok = l.lackInLine(cl)
		}
		if !ok || lack <= 0 {
			return false
		}

		if waited >= nextEviction {
			nextEviction = waited + censusTTL
			// Connections that were in use when the claim began have had time to rest by then.
			isOutOfPatience := waited > idleTime+censusTTL
			if outlook := l.evictFor(cl, lack); outlook == noRoom || (outlook == roomIsInUse && isOutOfPatience) {
				return false
			}
		}
		if !l.pause(ctx) {
			return false
		}
	}
	return false
}

// pause releases l.mu for roomPollInterval. It reports whether ctx and the listener still last.
func (l *listener) pause(ctx context.Context) bool {
	l.mu.Unlock()
	_ = syncutil.Sleep(ctx, roomPollInterval) // ctx is checked under the lock
	l.mu.Lock()
	return ctx.Err() == nil && l.ctx.Err() == nil
}

// wantedUpTo adds up cl and the earlier claims for the same limit: those of its own holder, and
// those of the others. l.mu is held.
func (l *listener) wantedUpTo(cl *claim) (own, others int64) {
	for _, earlier := range l.claims[:slices.Index(l.claims, cl)] {
		switch {
		case earlier.limit != cl.limit:
		case earlier.holder == cl.holder:
			own += earlier.amount
		default:
			others += earlier.amount
		}
	}
	return own + cl.amount, others
}

// lackInLine is like cl.lack, for cl together with the earlier claims. l.mu is held.
func (l *listener) lackInLine(cl *claim) (lack int64, ok bool) {
	own, others := l.wantedUpTo(cl)
	lack, ok = cl.lack(own)
	return lack + others, ok
}

// claimed adds up the claims that wait for a limit. l.mu is held.
func (l *listener) claimed(limit activity.Limit) (n int) {
	for _, cl := range l.claims {
		if cl.limit == limit {
			n += int(cl.amount)
		}
	}
	return n
}

// hasUnclaimedRoom reports whether cl fits beside the waiting claims. An evicted client is back
// within milliseconds, and must not take the room that was made for one of those.
func (l *listener) hasUnclaimedRoom(cl *claim) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	lack, ok := cl.lack(cl.amount)
	return ok && lack+int64(l.claimed(cl.limit)) <= 0
}

// awaitScope is called after tryScope has refused c. It tries again if evictions make room, and
// returns the last refusal or nil. l.mu is held, but not during the wait.
func (l *listener) awaitScope(c *conn, scope limitScope, refusal error) error {
	if c.awaitsScope {
		// Another call of this connection has made the claim already.
		for c.awaitsScope {
			if !l.pause(c.ctx) {
				return refusal
			}
		}
		return l.tryScope(c, scope, l.claimed(activity.Connections))
	}
	c.awaitsScope = true
	defer func() { c.awaitsScope = false }()

	for _, cl := range l.claimsForScope(c, scope) {
		isAdmitted := l.awaitRoom(c.ctx, cl, func() bool {
			// Only a claim for a connection has stood in line for one.
			claimed := 0
			if cl.limit != activity.Connections {
				claimed = l.claimed(activity.Connections)
			}
			refusal = l.tryScope(c, scope, claimed)
			return refusal == nil
		})
		if isAdmitted || c.ctx.Err() != nil || l.ctx.Err() != nil {
			break
		}
	}
	return refusal
}

// claimsForScope returns a claim for each limit of the node that may keep c out of scope. It
// returns none if evictions would not help. l.mu is held.
func (l *listener) claimsForScope(c *conn, scope limitScope) (claims []*claim) {
	limits, group := l.cfg.Limits, l.accountGroup(scope)
	own := int64(l.keyspaceConnections[scope.keyspace])
	if group == missingGroup || (scope.sharesLimit && own >= int64(limits.KeyspaceConnections)) {
		return nil
	}

	if l.memory != nil {
		claims = append(claims, memoryClaim(l.memory(group), c.purposeIn(group), connMemory))
	}
	if _, isAdmitted := l.admitted[c]; !isAdmitted {
		lack := func(wanted int64) (int64, bool) {
			all := int64(l.keyspaceConnections[scope.keyspace]) + wanted
			isAllowed := !scope.sharesLimit || all <= int64(limits.KeyspaceConnections)
			return int64(len(l.admitted)-limits.Connections) + wanted, isAllowed
		}
		claims = append(claims, &claim{limit: activity.Connections, amount: 1, lack: lack})
	}

	var trusting []string
	if result := c.trustResult.Load(); result != nil {
		for _, g := range result.groups {
			trusting = append(trusting, l.view().NameOf(g))
		}
	}
	for _, cl := range claims {
		cl.holder, cl.alsoFor = scope.keyspace, trusting
	}
	return claims
}

// awaitRoom is listener.awaitRoom for a stream or a watch of c. A call without a keyspace gets no
// room, since anybody can make one.
func (c *call) awaitRoom(cl *claim, take func() bool) bool {
	if c.keyspace.group == nil {
		return false
	}
	l := c.conn.listener
	l.mu.Lock()
	defer l.mu.Unlock()
	scope, isAdmitted := l.admitted[c.conn]
	cl.holder, cl.alsoFor = scope.keyspace, []string{c.keyspace.name}
	return isAdmitted && l.awaitRoom(c.ctx, cl, take)
}

// takeStream counts c as a stream, and reports whether the limits have allowed that.
func (c *call) takeStream() bool {
	streams := c.streams()
	lack := func(wanted int64) (int64, bool) {
		lack, ok := streams.keyspace.lack(wanted)
		return lack, ok && streams.conn.fits(1)
	}
	take := func() bool { return streams.take(1) }
	cl := &claim{limit: activity.Streams, amount: 1, lack: lack}
	if c.conn.listener.hasUnclaimedRoom(cl) && take() {
		return true
	}
	return c.awaitRoom(cl, take)
}

// awaitStreamMemory is called after overhead, a reservation for a long-lived purpose, was refused
// the memory of a stream. It reports whether evictions have let it take that.
func (c *call) awaitStreamMemory(overhead *budget.Reservation, purpose budget.Purpose, memory int64) bool {
	take := func() bool { return overhead.TryTake(memory) == nil }
	return c.awaitRoom(memoryClaim(overhead.Account(), purpose, memory), take)
}

// awaitRoomFor waits until the node has room for the watch r, if evictions can make some. It takes
// nothing, because watchCall.create does that under the feed's lock. It reports whether the limit
// on watches has room that no other client waits for.
func (w *watchCall) awaitRoomFor(r watch.Request) bool {
	// Let run finish the previous request, which may take the last room.
	select {
	case w.requests <- func() {}:
	case <-w.ctx.Done():
		return false
	}

	// A client creates its watches one by one, and each eviction takes a second. So expect as many
	// more as the connection has.
	expected := w.conn.usage.watches.amount.Load()
	takeNothing := func() bool { return true }
	place := &claim{limit: activity.Watches, amount: int64(r.Weight()), spare: expected, lack: w.keyspace.watches.lack}
	if !w.conn.listener.hasUnclaimedRoom(place) && !w.awaitRoom(place, takeNothing) {
		return false
	}

	memory := memoryClaim(w.keyspace.tenant.Memory, budget.Waiting, r.Memory())
	if lack, _ := memory.lack(memory.amount); lack > 0 {
		lackForAll, _ := memory.lack(memory.amount + expected*watchMemory)
		memory.spare = lackForAll - lack
		w.awaitRoom(memory, takeNothing)
	}
	return true
}
