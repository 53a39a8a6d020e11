// Package serving decides whether the clients of a keyspace can read and write. It works from the
// keyspace's entry in a survey, which is a status that merges the reports of all nodes.
//
// Three things can keep clients out: a Raft group that does not work, a keyspace that refuses
// requests (it is suspended, full or has an alarm), and a link. A link makes the keyspace a copy of
// a source. The keyspace then takes no writes of its own until it switches, that is, takes over
// from the source. Meanwhile it may forward requests there.
//
// The findings of `flotilla status`, the output of `flotilla keyspace show` and the condition Ready
// of a Keyspace resource in Kubernetes all come from Check, so they agree. The package does no I/O
// and reads no clock.
package serving

import (
	"slices"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/util/phrase"
)

// Obstacle is what keeps the clients of a keyspace from reading or writing. Its texts are fixed:
// they contain no figures and no address of a source. So an obstacle stays the same for as long as
// its cause does, and reveals nothing that a tenant must not see.
type Obstacle struct {
	// Reason is one word for programs. Text is for people, and completes the sentence "the
	// keyspace ...".
	Reason, Text string
	// Next is what the operator should do. Next.For replaces "{keyspace}" in its text by the
	// keyspace's name.
	Next phrase.Step
	// Brief says that the obstacle ends or turns into another within seconds, and that requests
	// wait meanwhile.
	Brief bool
}

const (
	seeStatus = "`flotilla status` names the cause and the nodes"

	// FreeDisks is the next step for disks that are nearly full.
	FreeDisks = "delete keys and compact, delete a keyspace, or enlarge the disk"
)

var (
	seeLink = phrase.Next("see_link",
		"`flotilla keyspace show {keyspace}` has the state of the link, and `flotilla status` the next step")
	// FreeQuota is the next step for a keyspace that is full or nearly so.
	FreeQuota = phrase.Next("free_quota", "see what fills it with `flotilla keyspace show {keyspace}`; "+
		"delete keys and compact, or raise the quota with `flotilla keyspace quota {keyspace} SIZE`")
)

// These are the results of Check. None means that there is no obstacle.
var (
	None = Obstacle{}

	NoQuorum = Obstacle{
		Reason: "NoQuorum",
		Text:   "has no leader, because too many of its replicas are down, damaged or left closed",
		Next:   phrase.Next("see_status", seeStatus),
	}
	Stuck = Obstacle{
		Reason: "Stuck",
		Text:   "has a leader that makes no progress",
		Next:   phrase.Next("see_log", "see the leader's log, and check its disk"),
	}
	Unreported = Obstacle{
		Reason: "Starting",
		Text:   "has no replica that has reported",
		Next:   phrase.Next("see_status", "if this lasts, "+seeStatus),
	}
	Electing = Obstacle{
		Reason: "Starting",
		Text:   "is electing a leader",
		Next:   phrase.Next("see_status", "if this lasts, "+seeStatus),
		Brief:  true,
	}

	Suspended = Obstacle{
		Reason: "Suspended",
		Text:   "is suspended",
		Next:   phrase.Next("resume", "`flotilla keyspace resume {keyspace}` lets its clients in again"),
	}
	Fenced = Obstacle{
		Reason: "Fenced",
		Text:   "refuses writes, because another has taken over from it",
		Next: phrase.Next("move_clients", "send the clients to the keyspace that has taken over; after the failover of a site, declare this cluster the standby of that with `flotilla apply`; "+
			"otherwise follow it with `flotilla keyspace follow {keyspace} --from URLS`, or free its name with `flotilla keyspace set-aside {keyspace}`"),
	}
	Alarmed = Obstacle{
		Reason: "Alarm",
		Text:   "refuses writes because of an alarm",
		Next:   phrase.Next("see_alarms", "see `etcdctl alarm list`; for CORRUPT, `flotilla status` names the replicas that differ; `etcdctl alarm disarm` ends a NOSPACE that a client has raised"),
	}
	Full = Obstacle{
		Reason: "Full",
		Text:   "has reached its quota, and refuses puts with `database space exceeded`",
		Next:   FreeQuota,
	}
	DisksFull = Obstacle{
		Reason: "DisksFull",
		Text:   "refuses puts, because the disks of its nodes are nearly full",
		Next:   phrase.Next("free_disks", FreeDisks),
	}

	Copying = Obstacle{
		Reason: "Following",
		Text:   "has no copy of its source yet",
		Next:   seeLink,
	}
	Following = Obstacle{
		Reason: "Following",
		Text:   "follows a source, and refuses writes",
		Next:   phrase.Next("forward_or_switch", "let clients in with `flotilla keyspace follow {keyspace} --forward`, or take over with `flotilla keyspace switch {keyspace}`"),
	}
	Switching = Obstacle{
		Reason: "Following",
		Text:   "is taking over from its source",
		Next:   seeLink,
		Brief:  true,
	}
	Diverged = Obstacle{
		Reason: "SourceFailing",
		Text:   "differs from its source, and serves nothing",
		Next:   seeLink,
	}
	SourceFailing = Obstacle{
		Reason: "SourceFailing",
		Text:   "forwards to a source that it cannot use or keep up with",
		Next:   seeLink,
	}
)

// stopForwarding lists those problems of a link that make forwarded requests fail.
var stopForwarding = []*findings.Kind{
	findings.SourceUnreachable, findings.SourceCredentials, findings.SourceSuspended,
	findings.SourceRestored, findings.SourceReplaced,
	findings.SourceStillFenced, findings.LinkQuota, findings.LinkBehind,
}

// Check returns the obstacle that has to be removed first, or None.
//
// etcd's Auth never counts as an obstacle, because the user root keeps all rights for as long as
// Auth is on, so some client can always read and write.
func Check(k protocol.KeyspaceStatus) Obstacle {
	switch k.State {
	case protocol.GroupLeaderless:
		return NoQuorum
	case protocol.GroupStuck:
		return Stuck
	case protocol.GroupSuspended:
		return Suspended
	case protocol.GroupFenced:
		return Fenced
	case protocol.GroupAlarmed:
		return Alarmed
	}

	// A lasting obstacle of the link takes precedence over the obstacles below. A brief one is
	// returned only if nothing else is wrong. k.Measured says that some replica has reported the
	// keyspace's figures, such as its size.
	link := checkLink(k.Link)
	switch {
	case link != None && !link.Brief:
		return link
	case IsFull(k):
		return Full
	case k.State == protocol.GroupDisksFull:
		return DisksFull
	case k.State == protocol.GroupElecting:
		return Electing
	case !HasLeader(k.State) || !k.Measured:
		return Unreported
	}
	return link
}

// checkLink returns the obstacle that a keyspace's link to a source causes, or None. A keyspace
// that follows a source takes writes only by forwarding them to it.
func checkLink(l *protocol.KeyspaceLink) Obstacle {
	stops := func(p protocol.LinkProblem) bool {
		return slices.ContainsFunc(stopForwarding, func(kind *findings.Kind) bool {
			return kind.Code == p.Code
		})
	}
	switch {
	case l == nil || l.State == linkwire.Switched.String():
		return None
	case l.State == linkwire.Copying.String():
		return Copying
	case l.State == linkwire.Diverged.String():
		return Diverged
	case !l.Forward:
		return Following
	case l.State == linkwire.Switching.String():
		return Switching
	case slices.ContainsFunc(l.Problems, stops):
		return SourceFailing
	}
	return None
}

// IsFull reports whether k has reached its quota. k.Alarm is NOSPACE, etcd's alarm for a full
// store, or else empty. IsFull also compares the size with the quota, because after the quota was
// lowered, the alarm is raised only by the next put.
func IsFull(k protocol.KeyspaceStatus) bool {
	return k.Alarm != "" || (k.QuotaBytes > 0 && k.SizeBytes >= k.QuotaBytes)
}

// HasLeader reports whether a keyspace in this state has a leader that commits.
//
// The first three states in the list describe a Raft group that works: it is healthy, has a replica
// that lags, or is short of voters. The other four say why the keyspace refuses clients. A survey
// reports one of those only in place of one of the first three, so they imply a leader too.
func HasLeader(state string) bool {
	return slices.Contains([]string{
		protocol.GroupOK, protocol.GroupLagging, protocol.GroupShort,
		protocol.GroupSuspended, protocol.GroupFenced, protocol.GroupAlarmed, protocol.GroupDisksFull,
	}, state)
}
