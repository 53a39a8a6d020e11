package protocol

import (
	"flotilla/internal/format/record"
	"flotilla/raft/wire"
)

// Status describes a cluster. Its JSON is that of GET /v1/status and of "flotilla status -o json";
// slices are never null there.
//
// There are two kinds. A survey merges the reports of all reachable nodes, and has a Verdict. A
// plain status is what one node knows, and lacks the fields tagged omitzero. In both, Epoch, Node
// and Transfers are those of the node that answered.
//
// The other tags are for the native protocol. max names the limit of a field, and cut a limit to
// which a longer text is cut. record:"-" marks a field that is encoded apart from the others;
// see appendStatus.
type Status struct {
	Cluster   string `json:"cluster" cut:"text"`
	ClusterID string `json:"cluster_id" cut:"text"`
	Epoch     uint64 `json:"epoch"`
	// Node is the node that answered.
	Node wire.NodeID `json:"node"`
	// Verdict is the overall health. It follows from the Findings, which are sorted worst first. It
	// is "" in a plain status.
	Verdict  string        `json:"verdict,omitzero" record:"-"`
	Findings []Finding     `json:"findings,omitzero" record:"-"`
	Summary  Summary       `json:"summary,omitzero" record:"-"`
	Nodes    []NodeStatus  `json:"nodes" max:"nodes"`
	Groups   []GroupStatus `json:"groups" max:"groups"`
	// Keyspaces are sorted by name. The native protocol cuts the list short if the status would not
	// fit a frame. It encodes this field and the next only if KeyspaceTotals.Count is above 0.
	Keyspaces      []KeyspaceStatus `json:"keyspaces,omitzero" record:"-"`
	KeyspaceTotals KeyspaceTotals   `json:"keyspace_totals,omitzero" record:"-"`
	// Traffic has one element for each second of the last two minutes, oldest first. It is filled
	// only in a survey that was requested as /v1/status?traffic.
	Traffic []Second `json:"traffic,omitzero" record:"-"`
	// AllTransfers lists the snapshot transfers of the whole cluster. A transfer appears once,
	// although both of its nodes report it.
	AllTransfers []NodeTransfer `json:"all_transfers,omitzero" record:"-"`
	// Paths has the path from each node that has reported to each of its connected peers, sorted by
	// From and To. The native protocol leaves them out if the status would not fit a frame.
	Paths []Path `json:"paths,omitzero" record:"-"`
	// Transfers lists the snapshots that Node is sending or receiving. If it is nil, it is left out
	// of the native encoding.
	Transfers []TransferStatus `json:"transfers" record:"-"`
}

// NodeStatus describes one node.
type NodeStatus struct {
	ID      wire.NodeID `json:"id"`
	Address string      `json:"address" cut:"text"`
	State   string      `json:"state" cut:"text"`
	Version string      `json:"version" cut:"text"`
	// Replicas is the number of groups with a member on this node. Leads is the number of groups
	// that this node leads, as far as the answering node knows.
	Replicas int `json:"replicas" max:"hosted"`
	Leads    int `json:"leads" max:"hosted"`
	// IDText is ID in decimal, for readers of JSON that round numbers above 2^53.
	IDText string `json:"id_text,omitzero" record:"-"`
	// HTTP is the address at which others reach the node's HTTP listener, or "" if they cannot.
	HTTP string `json:"http,omitzero" record:"-"`
	// Reached says that some other node is connected to this one, whatever its State.
	Reached bool `json:"reached,omitzero" record:"-"`
	// Zone is the node's zone, or "" if it has none. It is encoded only if it is set.
	Zone string `json:"zone,omitzero" record:"-"`
	// Report is what the node has said about itself in a survey. It is nil if the node gave no
	// report.
	Report *NodeReport `json:"report,omitzero" record:"-"`
}

// GroupStatus describes one group. Leader is 0 if no leader is known. If the answering node is a
// member, Commit and Applied are the indexes of its replica. Otherwise, in a survey, they are the
// highest that any replica has reported.
type GroupStatus struct {
	ID       wire.GroupID  `json:"id"`
	Leader   wire.NodeID   `json:"leader"`
	Term     wire.Term     `json:"term"`
	Commit   wire.Index    `json:"commit"`
	Applied  wire.Index    `json:"applied"`
	Voters   []wire.NodeID `json:"voters" max:"replicas"`
	Learners []wire.NodeID `json:"learners" max:"replicas"`
	// Kind names the state machine, "" for the default one.
	Kind string `json:"kind" cut:"text"`
	// WantedVoters and WantedLearners are the nodes on which the cluster plans to have the
	// replicas. Preferred is the voter that should lead, or 0 if any may.
	WantedVoters   []wire.NodeID `json:"wanted_voters" max:"replicas"`
	WantedLearners []wire.NodeID `json:"wanted_learners" max:"replicas"`
	Preferred      wire.NodeID   `json:"preferred"`
	// Moving says that replicas are being moved to the wanted nodes.
	Moving bool `json:"moving"`
	// LeaderText is Leader in decimal, like NodeStatus.IDText.
	LeaderText string `json:"leader_text,omitzero" record:"-"`
	// Keyspace is the group's name if it is a keyspace. Normalize takes it from Status.Keyspaces.
	Keyspace string `json:"keyspace,omitzero" record:"-"`
	// Name is the name of a named group. Only a survey has it.
	Name string `json:"name,omitzero" record:"-"`
	// State is GroupOK or says what is wrong.
	State string `json:"state,omitzero" record:"-"`
	// VotersDue is the number of working voters that the group should have. Short is the number by
	// which it falls below that.
	VotersDue int `json:"voters_due,omitzero" record:"-"`
	Short     int `json:"short,omitzero" record:"-"`
	// Replicas has the voters, then the learners. The native protocol leaves them out if the status
	// would not fit a frame.
	Replicas []ReplicaStatus `json:"replicas,omitzero" record:"-"`
}

// TransferStatus describes a snapshot transfer in progress.
type TransferStatus struct {
	Group wire.GroupID `json:"group"`
	Peer  wire.NodeID  `json:"peer"`
	// Direction is "out" on the way to Peer, "in" on the way from it.
	Direction string     `json:"direction" cut:"text"`
	Index     wire.Index `json:"index"`
	// BytesDone is how much is durable at the receiver. BytesBefore is how much of that was there
	// already when this transfer began, ElapsedMS milliseconds ago. BytesTotal is 0 while unknown.
	BytesDone   uint64 `json:"bytes_done"`
	BytesBefore uint64 `json:"bytes_before"`
	BytesTotal  uint64 `json:"bytes_total"`
	ElapsedMS   uint64 `json:"elapsed_ms"`
}

// Led reports whether the node that answered knows a leader of group 0. If it does not, the status
// may be out of date.
func (s *Status) Led() bool {
	for i := range s.Groups {
		if s.Groups[i].ID == wire.MetadataGroup {
			return s.Groups[i].Leader != wire.NoNode
		}
	}
	return false
}

// Normalize replaces nil slices by empty ones, so that JSON has [] and never null. It also fills
// the fields that are derived from others: each group's Keyspace and, in a survey, IDText and
// LeaderText.
func (s *Status) Normalize() {
	if s.Verdict != "" {
		s.Findings, s.AllTransfers = orEmpty(s.Findings), orEmpty(s.AllTransfers)
		for i := range s.Nodes {
			s.Nodes[i].IDText = s.Nodes[i].ID.String()
		}
		for i := range s.Groups {
			s.Groups[i].LeaderText = s.Groups[i].Leader.String()
		}
	}

	s.Nodes = orEmpty(s.Nodes)
	s.Groups = orEmpty(s.Groups)
	s.Transfers = orEmpty(s.Transfers)
	nameOf := s.Names()
	for i := range s.Groups {
		g := &s.Groups[i]
		g.Keyspace = nameOf(g.ID)
		g.Voters, g.Learners = orEmpty(g.Voters), orEmpty(g.Learners)
		g.WantedVoters, g.WantedLearners = orEmpty(g.WantedVoters), orEmpty(g.WantedLearners)
	}
}

// Names returns a function that gives the name of a group, or "" if s does not list it as a
// keyspace.
func (s *Status) Names() func(wire.GroupID) string {
	names := make(map[wire.GroupID]string, len(s.Keyspaces))
	for i := range s.Keyspaces {
		names[s.Keyspaces[i].Group] = s.Keyspaces[i].Name
	}
	delete(names, wire.MetadataGroup) // A row whose Group is not set must not give group 0 a name.
	return func(id wire.GroupID) string { return names[id] }
}

func orEmpty[T any](list []T) []T {
	if list == nil {
		return []T{}
	}
	return list
}

// The lengths that the array of a status can have. See appendStatus.
const (
	statusPlain         = 6
	statusWithTransfers = 7
	statusWithSurvey    = 8
	statusWithKeyspaces = 9
)

// appendStatus appends a status as an array. Empty elements at its end are left out:
//
//	1 to 6  the fields without the tag record:"-"
//	7       the transfers
//	8       the fields of a survey
//	9       the statistics of keyspaces
func appendStatus(dst []byte, s *Status) []byte {
	start, elements := len(dst), statusPlain
	switch {
	case s.Verdict != "" && s.KeyspaceTotals.Count > 0:
		elements = statusWithKeyspaces
	case s.Verdict != "":
		elements = statusWithSurvey
	case s.Transfers != nil:
		elements = statusWithTransfers
	}

	dst = codec.AppendFields(wire.AppendArray(dst, elements), s)
	if elements >= statusWithTransfers {
		dst = codec.Append(dst, new(s.Transfers[:min(len(s.Transfers), MaxTransfers)]))
	}
	if elements < statusWithSurvey {
		return dst
	}
	const replyHead = 16 // room for the reply's array header, kind and id
	return appendSurveyToFit(dst, s, start+MaxFrameBytes-replyHead)
}

// appendSurveyToFit appends the survey in s, and the statistics of its keyspaces if it has any. It
// tries to keep dst within end bytes, and for that gives up these parts, in order:
//  1. the details: the list of each group's replicas, and the paths
//  2. the usage records of the least busy keyspaces
//  3. the keyspaces themselves, an eighth of them at a time
//
// dst is not advanced between the attempts, so each overwrites the previous one.
func appendSurveyToFit(dst []byte, s *Status, end int) []byte {
	const withDetails, withoutDetails = true, false
	hasKeyspaces := s.KeyspaceTotals.Count > 0
	keyspaces := min(len(s.Keyspaces), MaxGroups)

	// The first attempt has everything. It lets the usage records overfill the frame, so that it
	// fails, and the replicas are dropped before any usage record is.
	encoded := appendSurvey(dst, s, withDetails)
	if hasKeyspaces {
		encoded = appendKeyspaceStats(encoded, s, keyspaces, end+MaxFrameBytes)
	}
	if len(encoded) <= end {
		return encoded
	}

	for {
		encoded = appendSurvey(dst, s, withoutDetails)
		if hasKeyspaces {
			// This leaves out the usage records that would go beyond end.
			encoded = appendKeyspaceStats(encoded, s, keyspaces, end)
		}
		if len(encoded) <= end || keyspaces == 0 {
			return encoded
		}
		keyspaces = keyspaces * 7 / 8
	}
}

// readStatus decodes a status. See appendStatus for the elements and their numbers.
func readStatus(r *wire.Reader) *Status {
	elements := r.ArrayLen(statusWithKeyspaces)
	if elements < statusPlain {
		r.Fail("status", wire.ErrInvalid)
	}

	s := &Status{}
	codec.ReadFields(r, s, statusPlain)
	if elements >= statusWithTransfers {
		codec.Read(r, record.AtMost(MaxTransfers, &s.Transfers))
	}
	if elements >= statusWithSurvey {
		readSurvey(r, s)
	}
	if elements >= statusWithKeyspaces {
		readKeyspaceStats(r, s)
	}
	s.Normalize()
	return s
}

// cut truncates s to the length that a reader accepts.
func cut(s string) string { return s[:min(len(s), MaxTextBytes)] }

// Routes tells a client to which node it should send a request. A key belongs to a shard, the shard
// to a group, and the group has a leader with an address.
type Routes struct {
	// Version rises with each change of shards, nodes and groups, so routes with a lower Version
	// are older.
	Version uint64
	// Shards maps each shard to its group.
	Shards [wire.Shards]wire.GroupID
	// Leaders holds the groups whose leader is known.
	Leaders []GroupLeader
	// Nodes holds the address native clients dial for each node.
	Nodes []NodeAddress
}

// GroupLeader names the leader of a group.
type GroupLeader struct {
	Group wire.GroupID
	Node  wire.NodeID
}

// NodeAddress is where a node listens for peers and native clients.
type NodeAddress struct {
	Node    wire.NodeID
	Address string
}

// appendRoutes appends [version, shards, leaders, nodes]. The last two are flat arrays of pairs.
func appendRoutes(dst []byte, t *Routes) []byte {
	dst = wire.AppendUint(wire.AppendArray(dst, 4), t.Version)
	dst = wire.AppendArray(dst, len(t.Shards))
	for _, g := range t.Shards {
		dst = wire.AppendUint(dst, uint64(g))
	}
	dst = wire.AppendArray(dst, 2*len(t.Leaders))
	for _, l := range t.Leaders {
		dst = wire.AppendUint(wire.AppendUint(dst, uint64(l.Group)), uint64(l.Node))
	}
	dst = wire.AppendArray(dst, 2*len(t.Nodes))
	for _, n := range t.Nodes {
		dst = wire.AppendString(wire.AppendUint(dst, uint64(n.Node)), cut(n.Address))
	}
	return dst
}

func readRoutes(r *wire.Reader) *Routes {
	r.Array(4)
	t := &Routes{Version: r.Uint()}
	r.Array(len(t.Shards))
	for i := range t.Shards {
		t.Shards[i] = wire.GroupID(r.Uint())
	}
	for range readPairs(r, 2*MaxGroups) {
		t.Leaders = append(t.Leaders, GroupLeader{Group: wire.GroupID(r.Uint()), Node: wire.NodeID(r.Uint())})
	}
	for range readPairs(r, 2*MaxNodes) {
		t.Nodes = append(t.Nodes, NodeAddress{Node: wire.NodeID(r.Uint()), Address: r.String(MaxTextBytes)})
	}
	return t
}

// readPairs reads the header of a flat array of pairs and returns how many there are.
func readPairs(r *wire.Reader, limit int) int {
	n := r.ArrayLen(limit)
	if n%2 != 0 {
		r.Fail("pairs", wire.ErrInvalid)
		return 0
	}
	return n / 2
}
