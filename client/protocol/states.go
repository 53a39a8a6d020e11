package protocol

// These are the values of Status.Verdict, which is the overall health of a cluster.
const (
	// Healthy means that no finding is worse than a warning.
	Healthy = "healthy"
	// Degraded means that there is a fault, but no outage.
	Degraded = "degraded"
	// Unavailable means that some group takes no writes.
	Unavailable = "unavailable"
)

// The levels of findings, worst first.
const (
	LevelOutage  = "outage"
	LevelFault   = "fault"
	LevelWarning = "warning"
)

// The states of a group, worst first.
const (
	// GroupLeaderless has no majority, or has had no leader for longer than an election takes.
	GroupLeaderless = "leaderless"
	// GroupStuck has a leader that makes no progress.
	GroupStuck = "stuck"
	// GroupElecting has a majority and no leader yet.
	GroupElecting = "electing"
	// GroupShort has fewer working voters than it should have.
	GroupShort = "short"
	// GroupUnknown has a majority that is up, but none of its replicas has reported.
	GroupUnknown = "unknown"
	// GroupLagging has a replica that is far behind, stuck or out of service.
	GroupLagging = "lagging"
	GroupOK      = "ok"
	// GroupSuspended is shown for a suspended keyspace in place of GroupOK, GroupLagging or
	// GroupShort. Only the keyspace shows it. The entry of its group keeps the original state.
	GroupSuspended = "suspended"
	// GroupFenced replaces the same three states for a keyspace that refuses writes because another
	// keyspace has taken over from it. GroupSuspended wins if both apply.
	GroupFenced = "fenced"
	// GroupAlarmed replaces the same three states for a keyspace with the alarm CORRUPT, because
	// its replicas disagree, or with an alarm NOSPACE that a client has raised.
	GroupAlarmed = "alarmed"
	// GroupDisksFull replaces the same three states for a keyspace that takes no puts because too
	// few of its replicas have free disk space.
	GroupDisksFull = "disks_full"
)

// The states of a replica.
const (
	ReplicaOK           = "ok"
	ReplicaLagging      = "lagging"
	ReplicaStuck        = "stuck"
	ReplicaOutOfService = "out_of_service"
	// ReplicaEmpty was lost, or has not taken part in its group yet.
	ReplicaEmpty = "empty"
	// ReplicaDown is on a node that nobody reaches.
	ReplicaDown = "down"
	// ReplicaUnknown is on a node that is up and has not reported.
	ReplicaUnknown = "unknown"
)

// ReasonBorrowing is the ReplicaStatus.Reason of a replica that is out of service while it fetches
// its lost state from a peer.
const ReasonBorrowing = "it has lost its state, and is fetching a copy from a peer"

// ReasonPeersBehind is the ReplicaStatus.Reason of a replica that has lost its state, and whose log
// begins after the state of every intact replica that it reaches.
const ReasonPeersBehind = "it has lost its state, and the intact replicas are too far behind to repair it"

// ReasonLeftClosed is the ReplicaStatus.Reason of a replica that is out of service because the
// operator has told its node not to open it, with the flag --leave-closed.
const ReasonLeftClosed = "it is left closed (--leave-closed)"
