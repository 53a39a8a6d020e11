package protocol

import (
	"math"
	"slices"
	"time"

	"flotilla/internal/format/record"
	"flotilla/raft/wire"
)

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

// appendSurvey appends the survey in s. It is an array of seven elements: the five fields of
// surveyRecord, a list with a row for each node, and a list with a row for each group. Any paths
// follow as an eighth. The rows have these fields:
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
