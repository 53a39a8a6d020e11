// Package heartbeat decides from the heartbeat in a backup whether another cluster runs
// (server/backup/DESIGN.md#the-heartbeat). The nodes, `cluster recover` and `backup purge` all go
// by it. It is a pure state machine: the caller reads the heartbeat, and supplies the time.
//
// A bucket may store an upload late, twice, out of order or never. So a beat that appears in the
// bucket need not have been sent just now. The rules are:
//
//  1. A node may write under a beat of its own running cluster.
//  2. Under any other beat it waits until that has stood still for Lapse. This is what happens
//     after a crash of all nodes.
//  3. It need not wait if there is no beat, or if the beat is marked as stopped. But neither ends a
//     wait that has begun, since a successor of the sender may be about to beat.
//  4. Two new beats prove that another cluster runs. A beat is new if the watcher has not seen it
//     before, it is not marked as stopped, and the disks of the watcher's cluster do not know it.
//  5. A node with that proof is excluded, even if the beats then end. An own beat ends that, and so
//     does Admit.
//  6. A node without a leader of group 0 may only be cut off from its own cluster. So the exclusion
//     that it has got in that state also ends when it has a leader, as after a recovery.
package heartbeat

import "slices"

// Millis is a duration in milliseconds, or a time on one monotonic clock.
type Millis int64

const (
	// Interval is the time between two beats.
	Interval Millis = 10_000
	// Lapse is how long a heartbeat must stand still for its sender to count as dead. It allows for
	// one beat that is lost.
	Lapse Millis = 25_000

	// proofBeats is how many new beats prove that a cluster runs. One may be the late upload of a
	// process that has left no record of it.
	proofBeats = 2
	// maxSeen is how many beats a Watch remembers, so that a repeated upload is not new.
	maxSeen = 16
)

// Origin is what the watcher's cluster knows of the sender of a beat.
type Origin int

const (
	// Unknown means that no node in reach knows the beat.
	Unknown Origin = iota
	// Earlier means that only the disks know the beat. It comes from an earlier process, which is
	// dead after a restart, but still runs if the disks are a clone.
	Earlier
	// Own means that a running node was told of the beat by its sender.
	Own
)

// Look is the result of one read of the heartbeat.
type Look struct {
	// Token identifies the beat. It is empty if there is none.
	Token string
	// Generation counts how often the heartbeat has changed its key.
	Generation uint64
	// IsStopped says that the sender has shut down after this beat.
	IsStopped bool
	Origin    Origin
	// HasLeader says that the watcher has a leader of group 0. It matters only if the beat is not
	// Own, and may be false otherwise.
	HasLeader bool
	// Began and Ended are when the read was sent and answered.
	Began, Ended Millis
}

// Exclusion says why a node stays out of a folder.
type Exclusion int

const (
	// NotExcluded means that no other cluster is known to have run.
	NotExcluded Exclusion = iota
	// AsCutOff lasts until the node has a leader of group 0.
	AsCutOff
	// ByCluster means that another cluster has run while this one had a leader.
	ByCluster
)

// Watch is what a watcher knows of one heartbeat. It is a value: its methods return the next state.
// The zero value has not looked yet.
type Watch struct {
	last      Look
	hasLooked bool
	// seen has the tokens of the last beats, the newest first.
	seen [maxSeen]string
	// If isTimed, all looks from the time since on have found the last beat.
	since   Millis
	isTimed bool

	isStill, isFree bool
	exclusion       Exclusion
	// newBeats counts all new beats. suspects counts those since the last own beat or the end of an
	// exclusion, and ledSuspects those among them that came while the watcher had a leader.
	newBeats, suspects, ledSuspects int
}

// Next returns the state after a look.
func (w Watch) Next(look Look) Watch {
	next := w
	next.last, next.hasLooked = look, true
	isSame := w.hasLooked && look.Token == w.last.Token
	if !isSame || !w.isTimed {
		next.since, next.isTimed = look.Ended, true
	}
	if !slices.Contains(w.seen[:], look.Token) {
		copy(next.seen[1:], w.seen[:])
		next.seen[0] = look.Token
	}

	hasLapsed := look.Began-next.since >= Lapse
	hasEnded := (look.Token == "" || look.IsStopped) && !w.IsWaiting()
	next.isStill = hasLapsed || hasEnded || (isSame && w.isStill)
	// A late upload of an earlier process must not silence its successor, or a clone would get in.
	next.isFree = next.isStill || look.Origin == Own || (look.Origin == Earlier && w.isFree)

	switch {
	case look.Origin == Own, w.exclusion == AsCutOff && look.HasLeader:
		return next.Admit()
	case w.isNew(look):
		return next.countNew(w.isLed() && look.HasLeader)
	}
	return next
}

// isNew reports whether look has a beat that another cluster seems to have sent since the first
// look. A beat under an earlier key is an old one, which the loss of the later key has uncovered.
func (w Watch) isNew(look Look) bool {
	isForeign := look.Token != "" && look.Origin == Unknown
	isOld := slices.Contains(w.seen[:], look.Token) || look.Generation < w.last.Generation
	return w.hasLooked && isForeign && !isOld && !look.IsStopped
}

// isLed reports whether the watcher had a leader at its last look. Only a leader sends an own beat.
func (w Watch) isLed() bool { return w.last.HasLeader || w.last.Origin == Own }

func (w Watch) countNew(isLed bool) Watch {
	w.newBeats++
	w.suspects++
	if isLed {
		w.ledSuspects++
	}
	switch {
	case w.ledSuspects >= proofBeats:
		w.exclusion = ByCluster
	case w.suspects >= proofBeats && w.exclusion == NotExcluded && !w.last.HasLeader:
		w.exclusion = AsCutOff
	}
	return w
}

// Fail returns the state after a read that has failed. The lapse then begins anew, because the
// sender may not have reached the bucket either.
func (w Watch) Fail() Watch {
	w.isTimed = false
	return w
}

// Admit ends an exclusion.
func (w Watch) Admit() Watch {
	w.exclusion, w.suspects, w.ledSuspects = NotExcluded, 0, 0
	return w
}

// Exclude restores the exclusion ByCluster of an earlier process.
func (w Watch) Exclude() Watch {
	w.exclusion = ByCluster
	return w
}

// Last returns the last look that has succeeded.
func (w Watch) Last() Look { return w.last }

// IsStill reports whether nobody sends the heartbeat any more.
func (w Watch) IsStill() bool { return w.isStill }

// IsFree reports whether no other cluster sends the heartbeat now. An exclusion may still hold.
func (w Watch) IsFree() bool { return w.isFree }

// IsWaiting reports whether the watcher must see more before it knows whether it may write.
func (w Watch) IsWaiting() bool { return w.hasLooked && !w.isFree && w.exclusion == NotExcluded }

// Exclusion returns why the watcher stays out.
func (w Watch) Exclusion() Exclusion { return w.exclusion }

// Await calls look until isEnough accepts the state, or until the looks of this call prove that
// another cluster runs. It calls pause between two looks, and ends with the first error of either.
// isEnough must accept a heartbeat that is still.
func Await(look func() (Watch, error), pause func() error, isEnough func(Watch) bool) (_ Watch, runs bool, _ error) {
	w, err := look()
	before := w.newBeats
	for err == nil && !isEnough(w) {
		if w.newBeats-before >= proofBeats {
			return w, true, nil
		}
		if err := pause(); err != nil {
			return w, false, err
		}
		w, err = look()
	}
	return w, false, err
}
