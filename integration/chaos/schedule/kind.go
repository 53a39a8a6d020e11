package schedule

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla/internal/sys/crashpoint"
)

// Kind names a kind of fault. The names are those that the flag --faults accepts.
//
// A chaos run is a sequence of steps. Each step injects a few overlapping faults, and then lets the
// cluster heal. A kind has:
//   - a family, by which --faults can name related kinds together;
//   - a class, which says with which other faults it may share a step;
//   - possibly variants, such as the kind of file to damage.
//
// A fault names its nodes by rank, which is their position in an order that is chosen anew for each
// step. Rank 0 is the node that the step aims at.
type Kind string

// The kinds. The variable table gives each its family and its other traits.
const (
	Kill         Kind = "kill"
	KillMajority Kind = "kill-majority"
	KillAll      Kind = "kill-all"
	Pause        Kind = "pause"
	// Upgrade replaces the program of one node, as in a rolling upgrade.
	Upgrade Kind = "upgrade"

	// Partition cuts the links between some nodes and the others. OneWay cuts them in one
	// direction, so that those nodes are "deaf" or "mute". Bridge leaves one node that reaches both
	// sides. Flap cuts and restores the links repeatedly.
	Partition Kind = "partition"
	OneWay    Kind = "one-way"
	Bridge    Kind = "bridge"
	Flap      Kind = "flap"
	// HiddenCut breaks only paths around which a third node can carry the datagrams.
	HiddenCut Kind = "hidden-cut"
	// PauseCut pauses a leader and cuts it off. The leader resumes while it is still cut off.
	PauseCut  Kind = "pause-cut"
	Loss      Kind = "loss"
	Delay     Kind = "delay"
	Duplicate Kind = "duplicate"
	SmallMTU  Kind = "small-mtu"
	// These strike the path of one node in ways that TCP survives. ShrinkMTU lowers its MTU. With
	// LocalDrops its own firewall drops some packets, and with MissingRoute it has no route for
	// moments, so that its sends fail.
	ShrinkMTU    Kind = "shrink-mtu"
	LocalDrops   Kind = "local-drops"
	MissingRoute Kind = "missing-route"

	PowerCut    Kind = "power-cut"
	PowerCutAll Kind = "power-cut-all"
	SlowDisk    Kind = "slow-disk"
	HungDisk    Kind = "hung-disk"
	FullDisk    Kind = "full-disk"
	EIO         Kind = "eio"
	FlipBit     Kind = "flip-bit"
	CutFile     Kind = "cut-file"
	// SlowSyncs makes a replica catch up while clients write and the disks are slow. A run that has
	// this kind also slows the syncs in some other steps.
	SlowSyncs Kind = "slow-syncs"
	// Rot flips a bit on the disk, while the page cache has the intact one.
	Rot       Kind = "rot"
	DamageAll Kind = "damage-all" // each replica of the large keyspace loses different records

	// These make a node kill itself at a crash point, a named place in the middle of the operation
	// that the kind names. The variant says which point.
	CrashJournal Kind = "crash-journal"
	CrashFlush   Kind = "crash-flush"
	CrashSweep   Kind = "crash-sweep"
	CrashRewrite Kind = "crash-rewrite"
	CrashImport  Kind = "crash-import"

	ClockJump  Kind = "clock-jump"
	ClockDrift Kind = "clock-drift"

	// Join adds a node. Drain moves all replicas off a node, and lets them come back. Leave removes
	// a node. LoseDisk restarts a node with an empty data directory.
	Join     Kind = "join"
	Drain    Kind = "drain"
	Leave    Kind = "leave"
	LoseDisk Kind = "lose-disk"

	KillZone Kind = "kill-zone" // kills all nodes in the zone of the node with rank 0
	DeadNode Kind = "dead-node" // a node stays down until the cluster has replaced it

	// CatalogDown makes group 0 lose its majority, while some keyspace keeps its own.
	CatalogDown Kind = "catalog-down"
	// DeadNameServer silences DNS servers. In a run with this kind, the nodes know each other
	// by name.
	DeadNameServer Kind = "dead-name-server"
	CrashLoop      Kind = "crash-loop"  // a node is killed a few seconds after each start
	ColdLogins     Kind = "cold-logins" // all nodes restart under many clients with passwords

	CreateKeyspace Kind = "create-keyspace"
	DeleteKeyspace Kind = "delete-keyspace"
	ImportKeyspace Kind = "import-keyspace"
	// Restore restores a keyspace in place a few times, while clients use it.
	Restore Kind = "restore"
	// BucketDown makes the backup's bucket unavailable. A run with this kind or BucketLoses keeps a
	// continuous backup, and restores from it at the end.
	BucketDown  Kind = "bucket-down"
	BucketLoses Kind = "bucket-loses" // the bucket loses objects
	LargeWrite  Kind = "large-write"

	// The remaining faults use two clusters, called sites. A tenant's keyspace is served by one
	// site, the source, and the other site follows it as a standby. Each of these faults but
	// CutSites ends with the standby having taken over.
	Switch Kind = "switch" // the tenant moves to the standby, back, and over again
	// CrashSwitch is like Switch, but the standby's leader dies at a named step of the first move.
	CrashSwitch Kind = "crash-switch"
	// SourceKilled promotes the standby while all nodes of the source are down.
	SourceKilled Kind = "source-killed"
	// SourceCutOff promotes the standby while the source keeps serving behind a partition.
	SourceCutOff Kind = "source-cut-off"
	CutSites     Kind = "cut-sites"

	// Sleep is no fault of its own. With it, some steps stop the load first, so that their faults
	// meet sleeping groups.
	Sleep Kind = "sleep"
)

// ReplaceAfter is how long a node must be down before the cluster replaces its replicas. The
// cluster has this setting during DeadNode.
const ReplaceAfter = 5 * time.Second

// The kinds of file that FlipBit and CutFile damage.
const (
	CatalogFile  = "catalog"
	LogFile      = "log"
	JournalFile  = "journal"
	SnapshotFile = "snapshot"
	KeyspaceFile = "keyspace"
	RecordFile   = "record" // the small files beside the catalog, such as the record of starts
)

// The variants of Bridge say why detours do not hide it.
const (
	DetoursOff = "detours off"
	// In a Chain, each node of the smaller side reaches only its neighbours. From five nodes on,
	// the first is too far from the other side for a detour, while the second takes one.
	Chain = "chain"
)

// The variants of HiddenCut.
const (
	Pair       = "pair"
	PairOneWay = "pair, one way"
	Star       = "star"       // all nodes reach only one of them
	LossyPair  = "lossy pair" // half of the packets between two nodes are lost
)

// The variants of Delay.
const (
	Jitter   = "jitter"    // packets overtake each other
	LongPath = "long path" // nodes are as far apart as continents
	ThinPath = "thin path" // a bottleneck, which a snapshot or a large write fills
	LateAcks = "late acks" // a leader hears late of what its followers have committed
)

// The variants of ShrinkMTU say to what the MTU falls, and whether ICMP tells the senders.
const (
	Tunnel         = "1420" // that of WireGuard
	TunnelWithICMP = "1420, ICMP"
	Least          = "1280" // the least that IPv6 allows
	LeastWithICMP  = "1280, ICMP"
)

// The variants of DamageAll say in which state the nodes are when their files are damaged.
const (
	Running = "running"
	Cached  = "cached" // the nodes run, and the page cache has the intact bytes
	Down    = "down"
)

// The variants of BucketLoses.
const (
	AllObjects  = "all"
	OldObjects  = "old" // the older half, as if a lifecycle rule had deleted it
	SomeObjects = "some"
)

// The variants of CatalogDown say what happens to the voters of group 0.
const (
	VotersKilled = "killed"
	VotersCutOff = "cut off"
	ColdStart    = "cold start" // they are killed, and the other nodes restart without them
)

// The variants of DeadNameServer say which of the two servers are dead, and why the nodes must dial
// each other again.
const (
	FirstServer = "first, links cut"
	BothServers = "both, cold start"
)

// The variants of LargeWrite.
const (
	LargeBatch = "batch" // one short command whose changes do not fit in memory
	ManyKeys   = "keys"  // thousands of keys are put, read and deleted at once
	// Overwrite puts all values again, which leads to a rewrite of the file and a new base in
	// the backup.
	Overwrite = "overwrite"
)

// The variants of Switch, SourceKilled and SourceCutOff say where the clients are when the
// switch begins.
const (
	Forwarded = "forwarded" // at the standby
	Direct    = "direct"    // at the source, which they leave after the switch
)

// The variants of CutSites.
const (
	AllNodes  = "all nodes"
	SomeNodes = "some nodes" // a minority of the cluster
	Flapping  = "flapping"
	Distant   = "distant" // packets are late, and some are lost
)

// class says what a fault may be combined with.
type class int

const (
	mild           class = iota // may be combined with any fault
	cutsLinks                   // cuts links; at most one in a step
	stopsNode                   // stops or may stop a node; no other such fault hits that node
	losesData                   // loses data; no other node may be stopped until that is repaired
	changesMembers              // changes the members; at most one in a step
)

// traits are what the schedule knows of a kind.
type traits struct {
	kind   Kind
	family string
	class  class
	// weight is the kind's relative frequency. The planner deals kinds from a shuffled deck, which
	// has this many cards of the kind. Upgrade and Sleep have the weight 0, because they are not
	// dealt but planned separately.
	weight int
	// shortest and longest bound how long the fault lasts (Fault.For), in seconds.
	shortest, longest float64
	// variants are taken in turn, so that a long run has them all.
	variants []string
}

var files = []string{CatalogFile, LogFile, JournalFile, SnapshotFile, KeyspaceFile, RecordFile}

// table has the traits of all kinds. Its columns are kind, family, class, weight, shortest and
// longest duration, and variants.
//
// For example, the first row says that Kill belongs to the family "process", stops a node, has 34
// cards in the planner's deck, lasts 0.1 to 3 seconds, and has no variants.
var table = []traits{
	{Kill, "process", stopsNode, 34, 0.1, 3, nil},
	{KillMajority, "process", stopsNode, 4, 0.1, 2, nil},
	{KillAll, "process", stopsNode, 3, 0.1, 1, nil},
	{Pause, "process", stopsNode, 4, 1.5, 5, nil},
	{Upgrade, "process", stopsNode, 0, 0, 0, nil},

	{Partition, "network", cutsLinks, 9, 3, 6, nil},
	{OneWay, "network", cutsLinks, 6, 2, 5, []string{"deaf", "mute"}},
	{Bridge, "network", cutsLinks, 7, 2, 5, []string{DetoursOff, Chain, DetoursOff}},
	{Flap, "network", cutsLinks, 2, 4, 6, nil},
	{HiddenCut, "network", cutsLinks, 2, 2, 3, []string{Pair, Star, PairOneWay, LossyPair}},
	{PauseCut, "network", stopsNode, 3, 3, 4, nil},
	{Loss, "network", mild, 2, 3, 5, nil},
	{Delay, "network", mild, 2, 3, 5, []string{Jitter, LongPath, ThinPath, LateAcks}},
	{Duplicate, "network", mild, 1, 3, 5, nil},
	{SmallMTU, "network", mild, 1, 3, 5, nil},
	{ShrinkMTU, "network", mild, 1, 2, 3, []string{Tunnel, LeastWithICMP, TunnelWithICMP, Least}},
	{LocalDrops, "network", mild, 1, 2, 3, nil},
	{MissingRoute, "network", mild, 1, 2, 3, nil},

	{PowerCut, "disk", stopsNode, 8, 0.1, 2, nil},
	{PowerCutAll, "disk", stopsNode, 3, 0.1, 1, nil},
	{SlowDisk, "disk", mild, 4, 3, 5, nil},
	{HungDisk, "disk", stopsNode, 4, 2, 5, nil},
	{FullDisk, "disk", stopsNode, 4, 2, 5, nil},
	{EIO, "disk", stopsNode, 4, 1, 3, nil},
	{FlipBit, "disk", losesData, 4, 0.1, 1, files},
	{CutFile, "disk", losesData, 4, 0.1, 1, files},
	{SlowSyncs, "disk", stopsNode, 1, 0, 0, nil},
	{Rot, "disk", losesData, 1, 0, 0, []string{CatalogFile, KeyspaceFile, LogFile, SnapshotFile}},
	{DamageAll, "disk", losesData, 1, 0.1, 1, []string{Running, Cached, Down}},

	{CrashJournal, "crash", stopsNode, 1, 0.1, 1, points(
		crashpoint.JournalWritten, crashpoint.JournalSynced, crashpoint.JournalFed,
	)},
	{CrashFlush, "crash", stopsNode, 1, 0.1, 1, points(
		crashpoint.FlushMerged, crashpoint.FlushHeader, crashpoint.FlushCommitted,
	)},
	{CrashSweep, "crash", stopsNode, 1, 0.1, 1, points(crashpoint.SweepPlanned, crashpoint.SweepCommitted)},
	{CrashRewrite, "crash", stopsNode, 1, 0.1, 1, points(
		crashpoint.RewriteCopied, crashpoint.RewriteCommitted, crashpoint.RewriteRenamed,
	)},
	{CrashImport, "crash", stopsNode, 1, 0.1, 1, points(
		crashpoint.ImportStaged, crashpoint.ImportReserved, crashpoint.ImportMade, crashpoint.ImportEnded,
	)},

	{ClockJump, "clock", mild, 2, 2, 5, []string{"forward", "back"}},
	{ClockDrift, "clock", mild, 2, 3, 5, []string{"fast", "slow"}},

	{Join, "members", changesMembers, 1, 0, 0, nil},
	{Drain, "members", changesMembers, 1, 3, 5, nil},
	{Leave, "members", changesMembers, 1, 0, 0, nil},
	{LoseDisk, "members", losesData, 1, 0.1, 1, nil},

	{KillZone, "placement", stopsNode, 1, 0.1, 2, nil},
	{DeadNode, "placement", changesMembers, 1, 0.1, 1, nil},

	{CatalogDown, "outage", stopsNode, 1, 14, 15, []string{VotersKilled, ColdStart, VotersCutOff}},
	{DeadNameServer, "outage", stopsNode, 1, 3, 4, []string{BothServers, FirstServer}},
	{CrashLoop, "outage", stopsNode, 1, 8, 10, nil},
	{ColdLogins, "outage", stopsNode, 1, 0.1, 1, nil},

	{CreateKeyspace, "keyspaces", mild, 2, 0, 0, nil},
	{DeleteKeyspace, "keyspaces", mild, 3, 0, 0, nil},
	{ImportKeyspace, "keyspaces", mild, 1, 0, 0, nil},
	{Restore, "keyspaces", mild, 2, 0, 0, nil},
	{BucketDown, "keyspaces", mild, 2, 3, 6, nil},
	{BucketLoses, "keyspaces", mild, 1, 0, 0, []string{OldObjects, AllObjects, SomeObjects}},
	{LargeWrite, "keyspaces", mild, 3, 0, 0, []string{ManyKeys, LargeBatch, Overwrite}},

	{Switch, "standby", mild, 5, 0, 0, []string{Forwarded, Direct}},
	{CrashSwitch, "standby", stopsNode, 3, 0.1, 2, points(crashpoint.Switch()...)},
	{SourceKilled, "standby", stopsNode, 1, 0.1, 1, []string{Direct, Forwarded}},
	{SourceCutOff, "standby", mild, 2, 0.1, 1, []string{Forwarded, Direct}},
	{CutSites, "standby", mild, 3, 2, 8, []string{AllNodes, SomeNodes, Flapping, Distant}},

	{Sleep, "sleep", mild, 0, 0, 0, nil},
}

// points returns the names of crash points, for use as variants.
func points(list ...crashpoint.Point) (names []string) {
	for _, p := range list {
		names = append(names, string(p))
	}
	return names
}

func (k Kind) traits() traits {
	return table[slices.IndexFunc(table, func(t traits) bool { return t.kind == k })]
}

// Family returns the name of k's family.
func (k Kind) Family() string { return k.traits().family }

// IsOutage reports whether k is an outage. Such a fault stays in force until the run has checked
// that the keyspaces which still have a majority keep serving.
func (k Kind) IsOutage() bool { return k.Family() == "outage" }

// Switches reports whether k makes the standby take over.
func (k Kind) Switches() bool { return k.Family() == "standby" && k != CutSites }

// losesSource reports whether k makes the standby take over while the source is unreachable.
func (k Kind) losesSource() bool { return k == SourceKilled || k == SourceCutOff }

// Destroys reports whether k loses data that the node had made durable.
func (k Kind) Destroys() bool { return k.traits().class == losesData }

// extraTime returns the time that the schedule allows for a fault of kind k, in addition to its
// duration (Fault.For) and to the healing that follows every step.
func (k Kind) extraTime() time.Duration {
	class := k.traits().class
	switch {
	case k == SlowSyncs, k == BucketLoses, k.losesSource():
		return 8 * time.Second
	case k == DeadNode:
		return ReplaceAfter + 4*time.Second
	case class == losesData, class == changesMembers:
		return 4 * time.Second
	case k.Family() == "crash", k == PauseCut, k.Switches():
		return 2 * time.Second
	}
	return 0
}

// Kinds returns all kinds, family by family.
func Kinds() (all []Kind) {
	for _, t := range table {
		all = append(all, t.kind)
	}
	return all
}

// Parse reads a list of kinds and families, or "all". A name with "-" before it is removed from
// those listed before it. A list that begins with such a name starts from all kinds, so "-kill"
// means "all,-kill". The order of the result is that of Kinds, so that two spellings of one set
// give one schedule.
func Parse(list string) ([]Kind, error) {
	if strings.HasPrefix(strings.TrimSpace(list), "-") {
		list = "all," + list
	}
	chosen := map[Kind]bool{}
	for item := range strings.SplitSeq(list, ",") {
		name, without := strings.CutPrefix(strings.TrimSpace(item), "-")
		known := name == "none"
		for _, t := range table {
			if name == "all" || name == t.family || name == string(t.kind) {
				chosen[t.kind], known = !without, true
			}
		}
		if !known {
			return nil, fmt.Errorf("%q is no fault and no family of faults", name)
		}
	}
	return slices.DeleteFunc(Kinds(), func(k Kind) bool { return !chosen[k] }), nil
}
