package protocol

import (
	"encoding/json"
	"time"

	"flotilla/internal/admin/status/findings"
	"flotilla/raft/wire"
)

// A survey is the part of a cluster's Status that is merged from the reports of all nodes: the
// findings, a state for each group and each replica, and a verdict on the whole. This file has its
// records. states.go has the values of the states, and surveycodec.go the encoding.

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
	// the finding is about one direction.
	From wire.NodeID `json:"from,string,omitzero" record:",optional"`
	To   wire.NodeID `json:"to,string,omitzero" record:",optional"`
	// Facts lets flotilla merge, group and shorten findings without reading Text and Next. Other
	// programs should not read it, and leave it zero in the findings that they make.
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
