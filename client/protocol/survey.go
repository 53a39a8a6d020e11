package protocol

import (
	"encoding/json"
	"math"
	"slices"
	"time"

	"flotilla/internal/format/record"
	"flotilla/internal/status/findings"
	"flotilla/raft/wire"
)

// A survey is the part of a cluster's Status that is merged from the reports of all nodes. It has
// findings, which are things that an operator should know, a state for each group and each replica,
// and a verdict on the whole. This file declares those values and their encoding.
//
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
const ReasonBorrowing = "it has lost its state, and is getting that of a peer"

// ReasonLeftClosed is the ReplicaStatus.Reason of a replica that is out of service because the
// operator has told its node not to open it, with the flag --leave-closed.
const ReasonLeftClosed = "it is left closed (--leave-closed)"

// A state is encoded as its position in one of these lists. An unknown number is decoded as "".
var (
	groupStates = []string{
		"", GroupLeaderless, GroupStuck, GroupElecting, GroupShort, GroupUnknown, GroupLagging, GroupOK,
		GroupSuspended, GroupFenced,
		GroupAlarmed, GroupDisksFull,
	}
	replicaStates = []string{
		"", ReplicaOK, ReplicaLagging, ReplicaStuck, ReplicaOutOfService, ReplicaEmpty, ReplicaDown, ReplicaUnknown,
	}
)

// Finding is one thing that an operator should know. Code is for programs; Text and the optional
// Next step are for people.
type Finding struct {
	Level string `json:"level" cut:"text"`
	Code  string `json:"code" cut:"text"`
	Text  string `json:"text" cut:"text"`
	Next  string `json:"next" cut:"text"`
	// Node is set if the finding is a node's report about itself.
	Node wire.NodeID `json:"node,string,omitzero"`
	// From and To are two nodes whose connection is down or bad. The lower id comes first, unless
	// the finding is about one direction. They are sent only in protocol versions from
	// VersionAccess on.
	From wire.NodeID `json:"from,string,omitzero" record:",optional"`
	To   wire.NodeID `json:"to,string,omitzero" record:",optional"`
	// Facts lets flotilla merge, group and shorten findings without reading Text and Next. It is
	// sent only in protocol versions from VersionFacts on. Other programs should not read it, and
	// leave it zero in the findings that they make.
	Facts findings.Facts `json:"-" record:",optional"`
}

// MarshalJSON adds the field "runbook", the link to the finding's entry in the manual. It is
// relative to a node's HTTP address.
func (f Finding) MarshalJSON() ([]byte, error) {
	type fields Finding // lacks MarshalJSON, which would otherwise call itself
	return json.Marshal(struct {
		fields
		Runbook string `json:"runbook,omitzero"`
	}{fields(f), findings.Runbook(f.Code)})
}

// Summary counts nodes and groups. Removed nodes do not count. GroupsLed counts the groups that
// have a leader, and GroupsShort those with too few working voters.
type Summary struct {
	Nodes       int `json:"nodes" max:"groups"`
	NodesUp     int `json:"nodes_up" max:"groups"`
	Groups      int `json:"groups" max:"groups"`
	GroupsLed   int `json:"groups_led" max:"groups"`
	GroupsShort int `json:"groups_short" max:"groups"`
}

// Second has statistics on the clients' writes that succeeded in one second: their number, the sum
// of their durations, and the longest duration. Durations are in microseconds.
type Second struct {
	Writes    uint64 `json:"writes"`
	SumUS     uint64 `json:"sum_us"`
	SlowestUS uint64 `json:"slowest_us"`
}

// NodeReport has the facts about a node that only the node itself can report.
type NodeReport struct {
	// CertificateExpires is when the node's certificate expires, or its CA if that comes first.
	CertificateExpires time.Time `json:"certificate_expires"`
	DiskUsedBytes      int64     `json:"disk_used_bytes"`
	// DiskFreeBytes is -1 if it is not known.
	DiskFreeBytes int64 `json:"disk_free_bytes"`
}

// ReplicaStatus describes one member of a group. In JSON its node is a string, like
// NodeStatus.IDText.
type ReplicaStatus struct {
	Node  wire.NodeID `json:"node,string"`
	State string      `json:"state"`
	// Applied is the replica's applied index. Lag is the distance from Applied to the highest
	// commit index that any replica of the group has reported. Both are 0 unless the node has
	// reported the replica.
	Applied wire.Index `json:"applied"`
	Lag     uint64     `json:"lag"`
	// Reason says why it is stuck or out of service. A node gives reasons only for its first few
	// such replicas.
	Reason string `json:"reason,omitzero"`
}

// NodeTransfer is a snapshot transfer as the node Node sees it.
type NodeTransfer struct {
	Node wire.NodeID `json:"node,string"`
	TransferStatus
}

// Path describes the network from one node to another, as QUIC measures it at the node From.
type Path struct {
	From wire.NodeID `json:"from,string"`
	To   wire.NodeID `json:"to,string"`
	// RoundTripUS is a moving average in microseconds, which includes the time in queues.
	RoundTripUS uint64 `json:"round_trip_us"`
	// LossPPM is how many in a million packets were found lost in the last 30 to 60 seconds.
	LossPPM uint64 `json:"loss_ppm"`
	// AdvisedTimeoutMS is 0, unless the election timeout of From is too short for the path. It is
	// then one that would be enough, in milliseconds.
	AdvisedTimeoutMS uint64 `json:"advised_timeout_ms,omitzero"`
}

// surveyRecord points to the five fields of a Status with which an encoded survey begins. codec
// encodes them by reflection. A tag "cut" names the limit to which a field is truncated.
type surveyRecord struct {
	Verdict      *string `cut:"text"`
	Summary      *Summary
	Findings     *[]Finding      `cut:"findings"`
	Traffic      *[]Second       `cut:"seconds"`
	AllTransfers *[]NodeTransfer `cut:"transfers"`
}

func surveyOf(s *Status) *surveyRecord {
	return &surveyRecord{&s.Verdict, &s.Summary, &s.Findings, &s.Traffic, &s.AllTransfers}
}

// The lengths of the arrays in an encoded survey. See appendSurvey.
const (
	surveyRecordFields = 5
	surveyElements     = surveyRecordFields + 2 // followed by the lists of nodes and of groups
	surveyWithPaths    = surveyElements + 1
	nodeRowFields      = 3
	zonedNodeRowFields = 4
	groupRowFields     = 4
	replicaRowFields   = 5
)

// appendSurvey appends the survey in s, which the protocol has from VersionSurvey on. It is an
// array of seven elements: the five fields of surveyRecord, a list with a row for each node, and a
// list with a row for each group. Any paths follow as an eighth. The rows have these fields:
//
//	node     HTTP, Reached, Report, and Zone if any node has one
//	group    State, VotersDue, Short, and a list with a row for each replica
//	replica  Node, State, Applied, Lag, Reason
//
// The nodes and groups are in the same order as in the status, which has been encoded with their
// other fields already. The rows are written by hand rather than by codec, because they hold only
// some fields of their structs, and encode states and times as numbers. If withDetails is false,
// the groups have no rows for their replicas, and the paths are left out.
func appendSurvey(dst []byte, s *Status, withDetails bool) []byte {
	elements := surveyElements
	if withDetails && len(s.Paths) > 0 {
		elements = surveyWithPaths
	}

	dst = codec.AppendFields(wire.AppendArray(dst, elements), surveyOf(s))
	zoned := slices.ContainsFunc(s.Nodes, func(n NodeStatus) bool { return n.Zone != "" })
	fields := nodeRowFields
	if zoned {
		fields = zonedNodeRowFields
	}

	dst = appendList(dst, s.Nodes, MaxNodes, fields, func(dst []byte, n *NodeStatus) []byte {
		dst = appendNodeReport(wire.AppendBool(wire.AppendString(dst, cut(n.HTTP)), n.Reached), n.Report)
		if zoned {
			dst = wire.AppendString(dst, cut(n.Zone))
		}
		return dst
	})
	limit := 0
	if withDetails {
		// A group may have MaxReplicas voters and as many learners.
		limit = 2 * MaxReplicas
	}

	dst = appendList(dst, s.Groups, MaxGroups, groupRowFields, func(dst []byte, g *GroupStatus) []byte {
		dst = appendState(dst, groupStates, g.State)
		dst = wire.AppendUint(dst, uint64(g.VotersDue))
		dst = wire.AppendUint(dst, uint64(g.Short))
		return appendList(dst, g.Replicas, limit, replicaRowFields, func(dst []byte, x *ReplicaStatus) []byte {
			dst = wire.AppendUint(dst, uint64(x.Node))
			dst = appendState(dst, replicaStates, x.State)
			dst = wire.AppendUint(dst, uint64(x.Applied))
			dst = wire.AppendUint(dst, x.Lag)
			return wire.AppendString(dst, cut(x.Reason))
		})
	})
	if elements == surveyWithPaths {
		paths := s.Paths[:min(len(s.Paths), maxPaths)]
		dst = codec.Append(dst, &paths)
	}
	return dst
}

// readSurvey reads what appendSurvey wrote into s, whose nodes and groups have been read already.
func readSurvey(r *wire.Reader, s *Status) {
	text := func() string { return r.String(MaxTextBytes) }
	elements := r.ArrayLen(surveyWithPaths)
	if elements < surveyElements {
		r.Fail("survey", wire.ErrInvalid)
	}
	codec.ReadFields(r, surveyOf(s), surveyRecordFields)
	if s.Verdict == "" {
		r.Fail("verdict", wire.ErrInvalid)
	}

	r.Array(len(s.Nodes))
	for i := range s.Nodes {
		fields := r.ArrayLen(zonedNodeRowFields)
		if fields < nodeRowFields {
			r.Fail("node", wire.ErrInvalid)
		}
		s.Nodes[i].HTTP = text()
		s.Nodes[i].Reached = r.Bool()
		s.Nodes[i].Report = readNodeReport(r)
		if fields == zonedNodeRowFields {
			s.Nodes[i].Zone = text()
		}
	}

	r.Array(len(s.Groups))
	for i := range s.Groups {
		g := &s.Groups[i]
		r.Array(groupRowFields)
		g.State = readState(r, groupStates)
		g.VotersDue = int(r.UintMax(wire.MaxMembers))
		g.Short = int(r.UintMax(wire.MaxMembers))
		g.Replicas = readList(r, 2*MaxReplicas, replicaRowFields, func() ReplicaStatus {
			return ReplicaStatus{
				Node:    wire.NodeID(r.Uint()),
				State:   readState(r, replicaStates),
				Applied: wire.Index(r.Uint()),
				Lag:     r.Uint(),
				Reason:  text(),
			}
		})
	}
	if elements == surveyWithPaths {
		codec.Read(r, record.AtMost(maxPaths, &s.Paths))
	}
}

// appendNodeReport appends [expiry in Unix seconds, bytes used, bytes free + 1], or an empty array
// for nil. The 1 is added so that -1, for unknown, fits an unsigned number.
func appendNodeReport(dst []byte, n *NodeReport) []byte {
	if n == nil {
		return wire.AppendArray(dst, 0)
	}
	dst = wire.AppendUint(wire.AppendArray(dst, 3), uint64(max(n.CertificateExpires.Unix(), 0)))
	return wire.AppendUint(wire.AppendUint(dst, uint64(n.DiskUsedBytes)), uint64(n.DiskFreeBytes)+1)
}

func readNodeReport(r *wire.Reader) *NodeReport {
	const endOfYear9999 = 253_402_300_799 // certificates and JSON know no later time
	switch r.ArrayLen(3) {
	case 0:
	case 3:
		expires := time.Unix(int64(r.UintMax(endOfYear9999)), 0).UTC()
		return &NodeReport{
			CertificateExpires: expires,
			DiskUsedBytes:      int64(r.UintMax(math.MaxInt64)),
			DiskFreeBytes:      int64(r.UintMax(math.MaxInt64+1) - 1),
		}
	default:
		r.Fail("node report", wire.ErrInvalid)
	}
	return nil
}

// appendState appends the position of state in states, or 0 if it is not listed.
func appendState(dst []byte, states []string, state string) []byte {
	return wire.AppendUint(dst, uint64(max(slices.Index(states, state), 0)))
}

func readState(r *wire.Reader, states []string) string {
	if i := r.Uint(); i < uint64(len(states)) {
		return states[i]
	}
	return ""
}

// appendList appends the first limit elements of list. Each becomes an array whose length is
// fields, and whose content the function element appends.
func appendList[T any](dst []byte, list []T, limit, fields int, element func([]byte, *T) []byte) []byte {
	list = list[:min(len(list), limit)]
	dst = wire.AppendArray(dst, len(list))
	for i := range list {
		dst = element(wire.AppendArray(dst, fields), &list[i])
	}
	return dst
}

// readList reads what appendList wrote. It calls element to read the content of each array.
func readList[T any](r *wire.Reader, limit, fields int, element func() T) (list []T) {
	for range r.ArrayLen(limit) {
		r.Array(fields)
		if r.Err() != nil {
			break
		}
		list = append(list, element())
	}
	return list
}
