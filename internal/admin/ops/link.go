package ops

import (
	"errors"
	"strings"

	"flotilla/raft/wire"
)

// These are the commands about a link. A keyspace with a link follows a source. The operator goes
// through these steps:
//
//  1. Follow creates the keyspace. It copies the source, and then repeats the source's writes.
//  2. Compare checks that both sides are equal.
//  3. Switch makes the keyspace take over. It "fences" the source, so that the source accepts no
//     more writes. PlanSwitch is its dry run.
//  4. Finish removes the link.
//
// An operator may repeat any of these commands. The client does not retry a change automatically
// (Once), because each attempt of a switch pauses the writes of the source.
//
// Each Op gives the command's name, the rights that it needs, whether the client retries it, and
// whether it is audited. Untimed lets a command run for any length of time, on a connection of its
// own. The method Part of package server/link binds the handlers.
var (
	Follow = NewCommand[FollowRequest, Followed](Op{
		Name:   "keyspace follow",
		Action: "follow",
		Rights: Admins,
		Retry:  Once,
		Audit:  LogChange,
		Traits: Untimed,
	}).withSubject(followText)
	// Compare counts as a change, because the keyspace records its result.
	Compare = NewCommand[CompareRequest, Comparison](Op{
		Name:   "keyspace compare",
		Action: "compare",
		Rights: Admins,
		Retry:  Once,
		Audit:  LogChange,
		Traits: Untimed | Bookkeeping,
	}).withSubject(compareText)
	// PlanSwitch counts as a change, because it runs a comparison.
	PlanSwitch = NewCommand[SwitchRequest, Switchover](Op{
		Name:   "keyspace switch --dry-run",
		Action: "check the switch",
		Rights: Admins,
		Retry:  Once,
		Audit:  LogChange,
		Traits: Untimed | Bookkeeping,
	}).withSubject(switchText)
	Switch = NewCommand[SwitchRequest, Switchover](Op{
		Name:   "keyspace switch",
		Action: "switch",
		Rights: Admins,
		Retry:  Once,
		Audit:  LogChange,
		Traits: Untimed,
	}).withSubject(switchText)
	// PlanPromotion and Promote are PlanSwitch and Switch for a source that is lost (SourceLost).
	// They differ from PlanSwitch and Switch in two ways:
	//
	//   - They finish within the protocol's longest timeout. So they need no connection of their
	//     own, and a client can run them for all keyspaces of a cluster concurrently.
	//   - They pause no source, so the client may retry them.
	PlanPromotion = NewCommand[SwitchRequest, Switchover](Op{
		Name:   "keyspace switch --all --source-lost --dry-run",
		Action: "check the switch",
		Rights: Admins,
		Retry:  Read,
		Audit:  Quiet,
		Traits: LongTimeout,
	})
	Promote = NewCommand[SwitchRequest, Switchover](Op{
		Name:   "keyspace switch --all --source-lost",
		Action: "switch",
		Rights: Admins,
		Retry:  Idempotent,
		Audit:  LogChange,
		Traits: LongTimeout,
	}).withSubject(switchText)
	Finish = NewCommand[FinishRequest, Finished](Op{
		Name:   "keyspace finish",
		Action: "finish",
		Rights: Admins,
		Retry:  Once,
		Audit:  LogChange,
		Traits: Untimed,
	}).withSubject(finishText)
	// The reply of ShowLink may contain one of the keyspace's keys, in Link.Reason. That reveals
	// nothing new, because every role that may call ShowLink may also export the keyspace.
	ShowLink = NewCommand[KeyspaceRequest, Link](Op{
		Name:   "keyspace link",
		Action: "read the link",
		Rights: DataReaders,
		Retry:  Read,
		Audit:  Quiet,
	})
)

// Source says where a keyspace's source is, and how it is used.
type Source struct {
	Endpoints []string `json:"source" max:"replicas"`
	// Credentials is the directory, at each node, with the credentials for the source. It may
	// be empty.
	Credentials string `json:"credentials,omitzero"`
	// Forward says that the keyspace passes its clients' writes on to the source.
	Forward bool `json:"forward"`
}

// FollowRequest creates a keyspace that follows a source, or replaces the Source of one that does.
// If Quota is 0, the node chooses a quota that fits the source.
type FollowRequest struct {
	Keyspace string `max:"text"`
	Source   Source
	Quota    int64
	// Anew discards the keyspace's content and copies the source again, even if the source does not
	// continue the keyspace's history.
	Anew bool `record:",optional"`
}

// Followed is the result of Follow.
type Followed struct {
	Group    wire.GroupID `json:"group"`
	Revision int64        `json:"revision"`
	Notes    []string     `json:"notes,omitzero"`
}

// Link has the details of a link that the status leaves out. State is empty if the keyspace has
// no link.
type Link struct {
	State  string
	Source Source
	// Reason says why the keyspace no longer matches its source, if it has diverged.
	Reason string
	// CopiedBytes and ComparedKeys are the progress of a copy and of a comparison that are
	// under way.
	CopiedBytes, ComparedKeys int64
	// Group is as in Switchover.
	Group wire.GroupID `json:"-" record:",optional"`
}

// CompareRequest asks for a comparison of a keyspace with its source. With Hash, checksums of both
// histories are compared too.
type CompareRequest struct {
	Keyspace string `max:"text"`
	Hash     bool
}

// Comparison is the result of Compare. Revision is the revision at which the keys were compared.
// Keys, Bytes, Leases, Users and Roles count what was found equal. Hashed says that the checksums
// of both histories were compared and are equal, and Hash is then that checksum. Difference is the
// first difference that was found. The fields mirror link.Comparison.
type Comparison struct {
	Equal      bool       `json:"equal"`
	Revision   int64      `json:"revision"`
	Keys       int64      `json:"keys"`
	Bytes      int64      `json:"bytes"`
	Leases     int        `json:"leases"`
	Users      int        `json:"users"`
	Roles      int        `json:"roles"`
	Hashed     bool       `json:"hashed"`
	Hash       uint32     `json:"hash,omitzero"`
	TookMS     int64      `json:"took_ms"`
	Notes      []string   `json:"notes,omitzero"`
	Difference Difference `json:"difference,omitzero"`
}

// Difference says where a keyspace differs from its source. It mirrors link.Difference.
type Difference struct {
	Kind   string `json:"kind"`
	Key    []byte `json:"key,omitzero"`
	Detail string `json:"detail"`
}

// Failure implements FailureReporter.
func (c Comparison) Failure() error {
	if c.Equal {
		return nil
	}
	return errors.New("the keyspace differs from its source")
}

// SwitchRequest has the options of a switch.
type SwitchRequest struct {
	Keyspace string `max:"text"`
	// QuietMS is a precondition of the switch: for this many milliseconds, no client must have
	// written directly to the source. 0 stands for the default. IgnoreWriters lets the switch go
	// ahead despite such clients.
	QuietMS       uint32
	IgnoreWriters bool
	// SourceLost switches without the source. The writes that the keyspace has not received
	// are lost.
	SourceLost bool
	// Bump applies with SourceLost. The keyspace's revision rises by at least this much, so that it
	// passes the revisions that clients have seen at the source.
	Bump int64
	// Failover is set by "keyspace switch --all". It lets the switch go ahead although clients
	// still write at the source, provided that the source also refuses to renew leases once it
	// is fenced.
	Failover bool `record:",optional"`
	// Rehearsed says that a dry run has just passed, so that its comparison need not be repeated.
	Rehearsed bool `record:",optional"`
	// For is the group that the request was planned for (Switchover.Group or Link.Group), or 0. A
	// keyspace that follows a source anew gets a new group, so a request that arrives after a
	// failover and the way back switches nothing.
	For wire.GroupID `record:",optional"`
}

// Switchover is the result of a switch or its dry run. It mirrors link.SwitchResult. Final is the
// last revision taken from the source, and Revision is the keyspace's. Fence identifies the alarm
// that stops the source's writes. PauseUS is how long neither side took writes, in microseconds.
type Switchover struct {
	Switched bool     `json:"switched"`
	Checks   []Check  `json:"checks,omitzero"`
	Final    int64    `json:"final_revision"`
	Revision int64    `json:"revision"`
	Fence    uint64   `json:"fence,string,omitzero"`
	PauseUS  int64    `json:"pause_us"`
	Leases   int      `json:"leases"`
	Notes    []string `json:"notes,omitzero"`
	// Group is the keyspace's group.
	Group wire.GroupID `json:"-" record:",optional"`
}

// Check is one precondition of a switch. Verdict is "ok", "warning", "failed" or "skipped".
type Check struct {
	Name    string `json:"name"`
	Verdict string `json:"verdict"`
	Detail  string `json:"detail"`
}

// Failure implements FailureReporter.
func (s Switchover) Failure() error {
	var failed []string
	for _, c := range s.Checks {
		if c.Verdict == "failed" {
			failed = append(failed, c.Name)
		}
	}
	if len(failed) == 0 {
		return nil
	}
	return errors.New("the switch is refused by these checks: " + strings.Join(failed, ", "))
}

// FinishRequest ends a link. With Force, it does so even if the source is not fenced, or has writes
// that the keyspace lacks.
type FinishRequest struct {
	Keyspace string `max:"text"`
	Force    bool
	// For is as in SwitchRequest. A late request would otherwise end the link of a later switch,
	// and nobody would fence that switch's source.
	For wire.GroupID `record:",optional"`
}

// Finished is the result of Finish.
type Finished struct {
	Notes []string `json:"notes,omitzero"`
}
