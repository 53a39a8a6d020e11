package ops

import (
	"time"

	"flotilla/raft/wire"
)

// The commands on the files that a node has set aside. Any node passes them on to the node that the
// request names. They concern only that node's disk, so they need neither an upgrade level nor a
// quorum. They also work at a node that does not serve, whose full disk may need a discard.
var (
	ListAside = NewCommand[AsideQuery, AsideList](Op{
		Name:   "aside list",
		Action: "list what is set aside",
		Rights: Admins,
		Retry:  Read,
		Audit:  Quiet,
		Traits: Anytime,
	})
	// SaveAside begins a save, and gives out the ticket with which ReadAside fetches the bytes.
	SaveAside = NewCommand[AsideRequest, AsideTicket](Op{
		Name:   "aside save",
		Action: "save what is set aside",
		Rights: Admins,
		Retry:  Read,
		Audit:  LogExport,
		Traits: LongTimeout | Anytime,
	})
	// ReadAside is Quiet because it needs a ticket, and SaveAside has logged the export.
	ReadAside = NewCommand[AsidePartRequest, AsidePart](Op{
		Name:   "aside save --part",
		Action: "fetch what is set aside",
		Rights: Admins,
		Retry:  Read,
		Audit:  Quiet,
		Traits: LongTimeout | Anytime,
	})
	DiscardAside = NewCommand[AsideRequest, None](Op{
		Name:   "aside discard",
		Action: "discard what is set aside",
		Rights: Admins,
		Retry:  Once,
		Audit:  LogChange,
		Traits: LongTimeout | Anytime,
	})
)

// The values of Aside.Kind.
const (
	// AsideFolder is a folder with the layout of a data directory.
	AsideFolder = "folder"
	// AsideDiverged is the state of a replica that a majority has outvoted, or the report on it.
	AsideDiverged = "diverged"
	// AsideForeign is a keyspace's file that was found in the place of another one's.
	AsideForeign = "foreign"
	// AsideFound is the copy of a state that an embedder's machine had before the node wrote to it.
	AsideFound = "found"
)

// Aside is one folder or file that a node keeps, and that only an operator removes.
type Aside struct {
	Node wire.NodeID
	// Path is relative to the node's data directory, as in "aside/1".
	Path string `max:"text"`
	// Kind is "folder", "diverged", "foreign" or "found".
	Kind string `max:"kind"`
	// Reason says why a folder was made: "superseded", "no_catalog", "requested" or "recovery". It
	// is empty if that is not known.
	Reason string `max:"kind"`
	// Bytes is the disk space that it takes.
	Bytes int64
	// Stamp is the time of its last change, in Unix nanoseconds. A path may be used again after a
	// discard, so a discard names the Stamp too.
	Stamp int64 `max:"any"`
	// Groups are the groups whose data it has, those with the worst Status first. A reply to a
	// client leaves the last ones out if they do not fit, and Omitted counts them.
	Groups  []AsideGroup `max:"groups"`
	Omitted int
	// Problem says why Groups may be incomplete.
	Problem string `cut:"text"`
}

// Time returns when a was last changed, which is normally when it was set aside.
func (a Aside) Time() time.Time { return time.Unix(0, a.Stamp).UTC() }

// AsideGroup describes one group's data in an Aside.
type AsideGroup struct {
	ID wire.GroupID `json:"group"`
	// Keyspace is the name under which a save has the group. It is empty unless that is a keyspace.
	Keyspace string      `json:"keyspace,omitzero" max:"name"`
	Status   AsideStatus `json:"standing" max:"kind"`
}

// AsideStatus says what has become of a group in the cluster since its data was set aside. No value
// says that the cluster has all of that data, because no node can prove it.
type AsideStatus string

// The values of AsideStatus, the worst first.
const (
	// AsideUnknown means that the cluster has never known the group.
	AsideUnknown AsideStatus = "unknown"
	// AsideNoReplica means that the cluster knows the group, but has no replica of it.
	AsideNoReplica AsideStatus = "no_replica"
	// AsideReplaced means that the group was restored since, or that a majority of its replicas
	// was lost or replaced, as in a recovery.
	AsideReplaced AsideStatus = "replaced"
	// AsideUnchecked means that a catalog is lacking, so that nothing can be compared.
	AsideUnchecked AsideStatus = "unchecked"
	// AsideDeleted means that the cluster has deleted the group.
	AsideDeleted AsideStatus = "deleted"
	// AsideContinued means that the group goes on, and that the catalog shows no break.
	AsideContinued AsideStatus = "continued"
)

// AsideQuery asks what Node keeps. Without a Node it asks only for AsideList.Members and Replaced.
type AsideQuery struct {
	Node wire.NodeID
	// After leaves out the paths up to this one, which an earlier reply had.
	After string `max:"text"`
	// Keyspaces, unless it is empty, asks only for what may have data of one of them. The reply
	// then calls each group by the name that was asked for. Groups are ids that the first one has
	// had.
	Keyspaces []string       `max:"groups"`
	Groups    []wire.GroupID `max:"groups"`
}

// AsideList is the result of ListAside.
type AsideList struct {
	// Items is sorted by path. More says that further ones follow.
	Items []Aside
	More  bool
	// Members are the nodes of the cluster that have a data directory.
	Members []wire.NodeID `max:"nodes"`
	// Replaced are the keyspaces that once had one of the names in AsideQuery.Keyspaces.
	Replaced []ReplacedKeyspace `max:"groups"`
}

// ReplacedKeyspace is a keyspace that has lost the name Former, and is now called Name.
type ReplacedKeyspace struct {
	Name, Former string `max:"name"`
}

// AsideRequest names an Aside. Only a discard needs its Stamp.
type AsideRequest struct {
	Node  wire.NodeID
	Path  string `max:"text"`
	Stamp int64  `max:"any"`
}

// AsideTicket is the result of SaveAside. A save is one series of Bytes bytes: a table of contents
// of ContentsBytes, and then the files one after the other.
type AsideTicket struct {
	Ticket               uint64
	ContentsBytes, Bytes int64
}

// AsidePartBytes is the size of each part of a save but the last.
const AsidePartBytes = 256 << 10

// AsidePartRequest asks for the part of a save that begins at Offset. With End it asks for nothing,
// and gives the ticket back.
type AsidePartRequest struct {
	Node   wire.NodeID
	Ticket uint64
	Offset int64
	End    bool
}

// AsidePart is the result of ReadAside. Data is empty if the part has only zeros, as most of a
// log's newest file does.
type AsidePart struct {
	Data []byte
}
