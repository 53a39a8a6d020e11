package hostsim

import (
	"math/rand/v2"
	"time"

	"flotilla/raft/wire"
)

// Plan holds the parameters that a seed draws before its run begins: the cluster, the load, and how
// often each fault occurs. Every run has its own mixture, and many lack some fault altogether
// (swarm testing).
//
// Rates are in thousandths. An interval is the mean time between two faults of a kind, or 0
// for never.
type Plan struct {
	Seed  uint64
	Nodes int
	// Groups counts the data groups, so not group 0. Replicas is the number of voters of each.
	Groups, Replicas int
	Workers          int
	Heartbeat        time.Duration
	Election         time.Duration
	// Length is the duration of one round of faults. The cluster must heal after each of
	// the Rounds.
	Length time.Duration
	Rounds int
	// FaultFree runs have no faults and must keep their first leaders.
	FaultFree bool

	// Skew is the percentage by which a node's clock may be fast or slow.
	Skew int
	// TurnMax bounds the delay before a woken worker runs. Hiccup is the rate of turns that are
	// delayed by up to HiccupMax.
	TurnMax   time.Duration
	Hiccup    int
	HiccupMax time.Duration

	// A frame takes between DelayMin and DelayMax. Loss and Duplicates are rates of frames.
	DelayMin, DelayMax time.Duration
	Loss, Duplicates   int
	// Late is the rate of frames that take up to LateMax.
	Late    int
	LateMax time.Duration
	// Ordered keeps the frames of a lane (one of the streams between two nodes) in order, as a real
	// stream does. HalfOpen keeps a connection open although it is cut in one direction.
	Ordered, HalfOpen bool
	// QueueMax is how long appends may wait in their lane before they are written, which is also
	// when they get the sender's epoch. Full is the rate of sends that find their lane full.
	QueueMax time.Duration
	Full     int
	// GroupBytes is the engine's setting of that name, or 0 for its default.
	GroupBytes int

	// A commit of the log takes up to SyncMax or, at the rate SlowSync, up to SlowSyncMax.
	// Committed entries wait up to ApplyMax to be applied.
	SyncMax     time.Duration
	SlowSync    int
	SlowSyncMax time.Duration
	ApplyMax    time.Duration

	// Each data group has Clients clients, which use Keys keys. Busy and quiet phases alternate,
	// with mean lengths of BusyMean and QuietMean. ThinkBusy and ThinkIdle are a client's mean
	// pauses between operations in those phases.
	Clients              int
	BusyMean, QuietMean  time.Duration
	ThinkBusy, ThinkIdle time.Duration
	Keys                 int

	// Keyspace makes group 1 a keyspace. It needs Snapshots.Durable.
	Keyspace bool

	// Lost is how many voters of group 0 are lost in a disaster, or 0. DrawDisaster and
	// DrawDataDisaster set it, together with the other fields that a disaster needs.
	Lost int

	// The intervals of crashes, graceful stops, pauses, partitions, disk faults, transfers of
	// leadership and changes of membership.
	CrashInterval, StopInterval, PauseInterval, CutInterval time.Duration
	DiskInterval, TransferInterval, ChangeInterval          time.Duration
	// The longest times for which a node is down, a node is paused, and a partition lasts.
	DownMax, PauseMax, CutMax time.Duration

	Membership
	Placement
	Snapshots
	Imports
	Failover
	Offers

	sabotage sabotage
}

// sabotage breaks the simulated environment or the product on purpose, to prove that it would be
// noticed.
type sabotage uint8

const (
	_ sabotage = iota // none
	// forgetfulDisk: syncs do nothing, so a crash loses what was acknowledged.
	forgetfulDisk
	// blindFence: stale frames are admitted.
	blindFence
	// earlyAck: workers are notified of durability before the disk has done anything.
	earlyAck
	// noSessions: repeated commands are executed again.
	noSessions
	// staleReads: linearizable reads are answered from whatever state there is.
	staleReads
	// blindGeneration: frames of lost data directories are admitted.
	blindGeneration
	// silentLoss: a disk that was lost is replaced and the cluster is not notified.
	silentLoss
	// idleRestore: machines report a restore without doing it.
	idleRestore
	// earlyImport: an imported group is announced before its replica exists.
	earlyImport
	// abandonedImport: interrupted imports are never cancelled.
	abandonedImport
	// noShutOut: the nodes that a recovery has shut out are still accepted.
	noShutOut
)

// Draw returns the plan of a seed.
func Draw(seed uint64) Plan {
	r := rand.New(rand.NewPCG(seed, 0x9e3779b97f4a7c15))
	p := Plan{
		Seed:      seed,
		Nodes:     pick(r, 3, 3, 3, 3, 3, 4, 5, 5, 5, 6, 7),
		Groups:    pick(r, 1, 1, 2, 2, 3),
		Workers:   pick(r, 1, 1, 2),
		Heartbeat: 100 * time.Millisecond,
		Length:    between(r, 4*time.Minute, 20*time.Minute),
		Rounds:    pick(r, 1, 1, 2, 3),
		TurnMax:   between(r, 10*time.Microsecond, time.Millisecond),
		DelayMin:  between(r, 50*time.Microsecond, 2*time.Millisecond),
		SyncMax:   between(r, 100*time.Microsecond, 20*time.Millisecond),
		ApplyMax:  between(r, 10*time.Microsecond, 5*time.Millisecond),
		Clients:   1 + r.IntN(5),
		Keys:      1 + r.IntN(6),
		BusyMean:  between(r, time.Second, 12*time.Second),
		QuietMean: between(r, 20*time.Second, 90*time.Second),
		ThinkBusy: between(r, 3*time.Millisecond, 150*time.Millisecond),
		ThinkIdle: between(r, 4*time.Second, 20*time.Second),
	}
	p.Replicas = p.Nodes
	if p.Nodes > 3 && chance(r, 600) {
		p.Replicas = 3
	}

	if chance(r, 150) {
		p.Heartbeat = between(r, 20*time.Millisecond, 300*time.Millisecond)
	}
	p.Election = p.Heartbeat * 10
	if chance(r, 200) {
		p.Election = p.Heartbeat * time.Duration(5+r.IntN(16))
	}

	p.DelayMax = p.DelayMin + between(r, 10*time.Microsecond, 3*time.Millisecond)
	if chance(r, 150) {
		p.DelayMax = p.DelayMin + p.Election/time.Duration(8+r.IntN(20))
	}

	p.Ordered, p.HalfOpen = chance(r, 600), chance(r, 300)
	p.Length /= time.Duration(p.Rounds)
	p.FaultFree = chance(r, 40)
	if !p.FaultFree {
		p.drawFaults(r)
	}

	p.drawMembership()
	p.drawPlacement()
	p.drawSnapshots()
	p.drawImports()
	p.drawSleep(r)
	p.drawKeyspace()
	p.drawFailover()
	p.drawOffers()
	return p
}

// drawFaults draws the rates of what goes wrong.
func (p *Plan) drawFaults(r *rand.Rand) {
	if chance(r, 500) {
		p.Skew = 1 + r.IntN(15)
		if chance(r, 200) {
			p.Skew = 50 // clocks run at between half and 1.5 times the true speed
		}
	}
	if chance(r, 200) {
		p.GroupBytes = 400 + r.IntN(8000)
	}
	if chance(r, 400) {
		p.Hiccup = 1 + r.IntN(10)
		p.HiccupMax = between(r, 5*time.Millisecond, p.Election/2)
	}
	if chance(r, 500) {
		p.Loss = 1 + r.IntN(1+r.IntN(200))
	}

	if chance(r, 400) {
		p.Duplicates = 1 + r.IntN(100)
	}
	if chance(r, 400) {
		p.Late = 1 + r.IntN(50)
		p.LateMax = between(r, 20*time.Millisecond, 4*p.Election)
	}
	if chance(r, 300) {
		p.QueueMax = between(r, 100*time.Microsecond, 50*time.Millisecond)
	}
	if chance(r, 200) {
		p.Full = 1 + r.IntN(50)
	}
	if chance(r, 400) {
		p.SlowSync = 1 + r.IntN(50)
		p.SlowSyncMax = between(r, 50*time.Millisecond, 3*p.Election)
	}

	p.CrashInterval = intervalOrNever(r, 20*time.Second, 4*time.Minute)
	p.StopInterval = intervalOrNever(r, 20*time.Second, 4*time.Minute)
	p.PauseInterval = intervalOrNever(r, 15*time.Second, 4*time.Minute)
	p.CutInterval = intervalOrNever(r, 10*time.Second, 3*time.Minute)
	p.DiskInterval = intervalOrNever(r, 20*time.Second, 4*time.Minute)
	p.TransferInterval = intervalOrNever(r, 10*time.Second, 2*time.Minute)
	p.ChangeInterval = intervalOrNever(r, 5*time.Second, time.Minute)
	p.DownMax = span(r, 20*time.Millisecond, 40*time.Second)
	p.PauseMax = span(r, 50*time.Millisecond, 20*p.Election)
	p.CutMax = span(r, 50*time.Millisecond, 40*time.Second)
}

// span draws a duration from [lo, hi) on a roughly logarithmic scale, so that short durations are
// common too.
func span(r *rand.Rand, lo, hi time.Duration) time.Duration {
	for lo < hi/2 && chance(r, 800) {
		lo *= 2
	}
	return between(r, lo, min(2*lo, hi))
}

// voters returns the first voters of group g. Group 0 has all nodes. Any other group has Replicas
// consecutive nodes, beginning with node g+1 and wrapping around. With 5 nodes and 3 replicas,
// group 3 has the nodes 4, 5 and 1.
func (p *Plan) voters(g wire.GroupID) []wire.NodeID {
	var in []wire.NodeID
	for n := range p.Nodes {
		at := (n - int(g) + p.Nodes) % p.Nodes
		if g == wire.MetadataGroup || at < p.Replicas {
			in = append(in, wire.NodeID(n+1))
		}
	}
	return in
}

// chance is true for perMille of a thousand draws.
func chance(r *rand.Rand, perMille int) bool { return perMille > 0 && r.IntN(1000) < perMille }

// between draws uniformly from [lo, hi). It returns lo if that range is empty.
func between(r *rand.Rand, lo, hi time.Duration) time.Duration {
	if hi <= lo {
		return lo
	}
	return lo + time.Duration(r.Int64N(int64(hi-lo)))
}

func pick[T any](r *rand.Rand, from ...T) T { return from[r.IntN(len(from))] }

// intervalOrNever draws the mean interval of a fault. In 45 % of the runs it is 0, for never.
func intervalOrNever(r *rand.Rand, lo, hi time.Duration) time.Duration {
	d := between(r, lo, hi)
	if chance(r, 450) {
		return 0
	}
	return d
}
