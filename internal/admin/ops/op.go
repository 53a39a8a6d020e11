// Package ops is the table of administrative operations. A row says what an operation is called,
// which cluster level it needs, who may ask for it, whether a client retries it, and how it is
// audited. The protocol, the client and the server all read these facts here.
//
// The handlers are bound to the rows in server/handlers.go, because a client must not import the
// server. The backup, the links and the standby bind theirs with Register. Package server describes
// how to add an operation.
//
// # Files
//
//	op.go              the columns of a row, and how rows are found
//	table.go           the rows, with the records of the commands
//	command.go         encodes and sends the typed request and reply of a command
//	changes.go         whether the requests of a command have changed something
//	seen.go            the tenant that an operator has seen under a name
//	leaderwait.go      how long the client waits for a group without a leader
//	audit.go           the texts of the parts' commands in the audit log
//	describe.go        the read behind `flotilla apply`
//	past.go            which free names belonged to keyspaces with data
//	bundle.go          `flotilla debug bundle`
//	aside.go           `flotilla aside`
//	reservation.go     `flotilla keyspace reuse`, and the check of a name before a restore
//	origins.go         whose data each keyspace has, for a deletion and a purge
//	groupnames.go      the names of the named groups, for a status
//	setaside.go        `flotilla keyspace set-aside`
//	connect.go         how a client reaches a keyspace
//	diagnosis.go       explaining and compacting a keyspace
//	quota.go           forcing a quota, and the rule for when that is needed
//	recovery.go        bringing groups back after the loss of their quorum
//	recoveryrules.go   what the command and Host.Recover share
//	recoverybackup.go  what the backup has of those groups
//	backuplocation.go     the location that a recovery compares them with
//	missingwrites.go         the writes that only an earlier timeline of the backup has
//	heartbeat.go       the heartbeat in the backup, for a recovery
//	lastsettings.go    the last settings of the backup at a location
//	missing.go         recording what a restore has not brought back
//	revokednames.go    listing the revocations of past tenants
//	link.go            following a source, and taking over from it
//	standby.go         making a cluster the standby of another
package ops

import (
	"fmt"
	"iter"
	"slices"

	"flotilla/internal/format/level"
)

// Op is a row of the table, and describes one operation. Every exported field but Level and
// Traits is required, so zero is not a valid value of any of them.
//
// A request identifies its operation in one of three ways. A protocol.Admin and a protocol.Keyspace
// each have a number. A Command, which has a typed request and reply, is sent under its name. The
// functions Admin, Keyspace and Named find the row for each.
type Op struct {
	// Name is the command line that asks for the operation, and its action in the audit log. A
	// Command is sent under this name, so the name never changes.
	Name string
	// Action names the operation in a client's error messages.
	Action string
	// Level is the upgrade level that the cluster must have reached, or else a node refuses the
	// operation. It is zero unless that is above level.MinServing. If only some of its arguments
	// need a higher level, a request with those is refused later, when the change is proposed.
	Level  level.Level
	Rights Rights
	Retry  Retry
	Audit  Audit
	Traits Traits
	// Subject returns the keyspace and the arguments that the audit log shows for an encoded
	// request. It is set for the commands of a node's optional parts, since a node without the part
	// audits them too. It must return no secret.
	Subject func(request []byte) (keyspace, target string)
}

// Rights says which callers may ask for an operation. A caller's rights are in its certificate.
type Rights uint8

const (
	// Admins are the callers with all rights.
	Admins Rights = iota + 1
	// DataReaders are the Admins and the callers with a read-only certificate for the whole
	// cluster. A node that has lost contact with the quorum of group 0 refuses the read-only
	// certificates, because it would not learn of their revocation.
	DataReaders
	// StatusReaders are the same callers as DataReaders. The difference is that a node which has
	// lost contact with the quorum of group 0 still admits them, as it does when they ask for
	// the status.
	StatusReaders
)

// Retry says what a client does after an attempt that a node may have carried out.
type Retry uint8

const (
	// Read is for an operation that changes nothing. The client tries again.
	Read Retry = iota + 1
	// Idempotent is for a change that is harmless to make twice. The client tries again, and
	// reports an unknown outcome unless a later try succeeds.
	Idempotent
	// Once is for any other change. The client does not try again, and reports an unknown outcome.
	// An example is deleting a keyspace, because its name may belong to a new keyspace by the
	// second try.
	Once
	// UntilUpload is for a change that needs a file from the client. The client tries again until a
	// node has asked for the file.
	UntilUpload
)

// Audit says how an operation appears in the audit log. A refusal for lack of rights is
// always logged.
type Audit uint8

const (
	// LogChange logs the operation as an administrative change.
	LogChange Audit = iota + 1
	// LogExport logs that data has left the cluster.
	LogExport
	// Quiet is for an operation that changes nothing and exports no data.
	Quiet
)

// Traits is a set of properties that few operations have.
type Traits uint8

const (
	// LongTimeout gives one attempt the longest timeout of the protocol, for an operation that
	// cannot be tried at another node.
	LongTimeout Traits = 1 << iota
	// AtNode makes the client send its protocol.Admin to the node that the request names.
	AtNode
	// WithValue means that the operation's protocol.Keyspace is followed by Request.Value.
	WithValue
	// Anytime makes a node answer even while it is not serving, that is, after it has failed or
	// before it has first heard from group 0.
	Anytime
	// Untimed lets a Command outlast the longest timeout. The command gets a connection of its own,
	// on which the node sends keep-alives. Closing that connection cancels the command.
	Untimed
	// Bookkeeping marks a change that only records something for the status. A command that has
	// made no other change may still end as refused (Changes).
	Bookkeeping
)

// Has reports whether o has the trait t.
func (o *Op) Has(t Traits) bool { return o.Traits&t != 0 }

// Repeatable reports whether an attempt of unknown outcome may be repeated.
func (o *Op) Repeatable() bool { return o.Retry == Read || o.Retry == Idempotent }

// The declarations in table.go fill these indexes while the program starts. They are only read
// afterwards.
var (
	rows                []*Op
	byAdmin, byKeyspace [256]*Op
	byName              = map[string]*Op{}
)

// admin adds the row of a protocol.AdminOp.
func admin(number uint8, name, action string, rights Rights, retry Retry, audit Audit, traits Traits) *Op {
	o := &Op{Name: name, Action: action, Rights: rights, Retry: retry, Audit: audit, Traits: traits}
	rows = append(rows, o)
	byAdmin[number] = o
	return o
}

// keyspace adds the row of a protocol.KeyspaceOp.
func keyspace(number uint8, name, action string, rights Rights, retry Retry, audit Audit, traits Traits) *Op {
	o := &Op{Name: name, Action: action, Rights: rights, Retry: retry, Audit: audit, Traits: traits}
	rows = append(rows, o)
	byKeyspace[number] = o
	return o
}

// All returns the rows of the table.
func All() iter.Seq[*Op] { return slices.Values(rows) }

// Admin returns the row of a protocol.AdminOp. For an unknown number it returns the default row
// that unknownOp describes.
func Admin(number uint8) *Op {
	if o := byAdmin[number]; o != nil {
		return o
	}
	return unknownOp(fmt.Sprint("admin operation ", number))
}

// Keyspace returns the row of a protocol.KeyspaceOp. For an unknown number it returns the default
// row that unknownOp describes.
func Keyspace(number uint8) *Op {
	if o := byKeyspace[number]; o != nil {
		return o
	}
	return unknownOp(fmt.Sprint("keyspace operation ", number))
}

// Named returns the row of a Command. For an unknown name it returns the default row that unknownOp
// describes.
func Named(name string) *Op {
	if o := byName[name]; o != nil {
		return o
	}
	return unknownOp(name)
}

// IsKnown reports whether this version has a Command with that name.
func IsKnown(name string) bool { return byName[name] != nil }

// unknownOp returns the row for an operation that only a newer program knows. It assumes the worst:
// the operation needs all rights, is not repeated, and is logged as a change.
func unknownOp(name string) *Op {
	return &Op{
		Name:   name,
		Action: "administer",
		Rights: Admins,
		Retry:  Once,
		Audit:  LogChange,
	}
}
