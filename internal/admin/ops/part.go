package ops

import (
	"context"
	"iter"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/util/inner"
	"flotilla/raft/wire"
)

// part identifies an optional component of a node: the backup, the links or the standby. Package
// server does not import these, so that a program without keyspaces compiles neither a gRPC client
// nor a client for buckets.
//
// Each administrative operation is a row (Op) in this package's table, and a Command is such a row
// with its types of request and reply. A command reaches its part in three steps:
//
//  1. The command's declaration in this package names the part, with inPart.
//  2. The part's package supplies the handler from its init function, with Register.
//  3. Package server serves all PartCommands alike, by calling PartCommand.Do.
type part uint8

const (
	backupPart part = iota + 1
	linkPart
	standbyPart
)

var (
	// ErrStarting is the answer of a node whose part has not started yet. It uses CodeNoLeader,
	// because clients retry after that code.
	ErrStarting = &wire.Error{Code: wire.CodeNoLeader, Detail: "the node is starting"}

	// ErrNoBackup is the answer of a program that leaves out the backup.
	ErrNoBackup = &wire.Error{
		Code:   wire.CodeBadRequest,
		Detail: "this program has no continuous backup: see package server/backup",
	}
	errNoLinks = &wire.Error{
		Code:   wire.CodeBadRequest,
		Detail: "this program cannot follow a source: ask a node of `flotilla serve`",
	}
	errNoStandby = &wire.Error{
		Code:   wire.CodeBadRequest,
		Detail: "this program cannot be a standby: ask a node of `flotilla serve`",
	}
)

// Parts holds the optional parts that a node is running. A part that does not run is nil.
type Parts struct {
	Backup  BackupRecovery
	Links   Links
	Standby Standbys
	// Starting is true if the parts that are nil have yet to start. If it is false, the program
	// does not have them.
	Starting bool
}

// find returns the part named by which, or nil if it does not run.
func (p Parts) find(which part) any {
	switch which {
	case backupPart:
		return p.Backup
	case linkPart:
		return p.Links
	case standbyPart:
		return p.Standby
	}
	return nil
}

// refusal returns the error with which a node refuses a command whose part it cannot use.
func (p Parts) refusal(which part) *wire.Error {
	if p.Starting && p.find(which) == nil {
		return ErrStarting
	}
	switch which {
	case backupPart:
		return ErrNoBackup
	case linkPart:
		return errNoLinks
	case standbyPart:
		return errNoStandby
	}
	return nil
}

// FindParts returns the parts that run now, for a request with the condition seen. It is for a node
// whose parts start after its server.
type FindParts func(seen Seen) Parts

// SetParts makes a server with the configuration cfg, a *server.Config, call find for each request,
// and ignore the parts in that configuration.
func SetParts(cfg inner.Holder[FindParts], find FindParts) { *inner.Of(cfg) = find }

// Node has what a PartCommand needs from the node that has received it. View is that node's
// catalog.
type Node struct {
	Parts
	View *catalog.View
	// CheckTakesReplicas returns an error if the node is drained, and so takes no replicas.
	CheckTakesReplicas func() error
}

// partRow is what a part's command declares in addition to its Op. It is declared here and not
// beside the handler, because it also applies in a program that leaves the part out.
type partRow[Request, Reply any] struct {
	part part
	// subject returns the keyspace and the arguments that the audit log shows. It may be nil. It
	// must return no secret.
	subject func(Request) (keyspace, target string)
	// admit may refuse a request before the part is looked for. It may be nil.
	admit func(Node, Request) error
	// replyWithoutPart returns the reply of a node at which the part does not run. If it is nil,
	// such a node refuses the command.
	replyWithoutPart func(Parts) Reply
}

// PartCommand is a Command that a part carries out, without its type parameters, so that package
// server can handle all such commands in one way.
type PartCommand interface {
	// Row returns the command's row in the table of operations.
	Row() *Op
	// DecodeRequest and EncodeReply are those of the Command.
	DecodeRequest(encoded []byte) (request any, _ error)
	EncodeReply(reply any) ([]byte, error)
	// Subject returns the keyspace and the arguments that the audit log shows.
	Subject(request any) (keyspace, target string)
	// Do calls the handler that the part has registered.
	Do(ctx context.Context, at Node, request any) (reply any, _ error)
	// Registered reports whether the program has that handler.
	Registered() bool
}

// partCommands is filled while the program starts, and only read afterwards.
var partCommands []PartCommand

// PartCommands returns the commands that parts carry out.
func PartCommands() iter.Seq[PartCommand] { return slices.Values(partCommands) }

// inPart declares that the part row.part carries out c, and returns c. Call it only to initialize a
// package variable.
func (c Command[Request, Reply]) inPart(row partRow[Request, Reply]) Command[Request, Reply] {
	partCommands = append(partCommands, &partCommand[Request, Reply]{command: c, partRow: row})
	return c
}

// Register makes do the handler of a command that a part carries out. Call it only from that part's
// init function. Part is the type of the part's field in Parts, or the concrete type in that field.
//
// The handler is called concurrently, and only at a node where the part runs. If it fails for lack
// of a leader it may be called again, so it must have had no effect then. Its refusals should be
// *wire.Error, flotilla.ErrNoKeyspace or flotilla.ErrKeyspaceExists. Any other error of a change
// counts as an unknown outcome.
func Register[Part, Request, Reply any](
	c Command[Request, Reply],
	do func(Part, context.Context, Request) (Reply, error),
) {
	i := slices.IndexFunc(partCommands, func(p PartCommand) bool { return p.Row() == c.Op })
	if i < 0 || partCommands[i].Registered() {
		panic("ops: `" + c.Name + "` belongs to no part, or has a handler already")
	}

	bound := partCommands[i].(*partCommand[Request, Reply])
	bound.handler = func(ctx context.Context, parts Parts, q Request) (Reply, error) {
		running := parts.find(bound.part)
		// The assertion fails if the part does not run, or is not of the type that the
		// handler takes.
		if p, ok := running.(Part); ok {
			return do(p, ctx, q)
		}
		return bound.unavailable(parts)
	}
}

// partCommand implements PartCommand.
type partCommand[Request, Reply any] struct {
	partRow[Request, Reply]
	command Command[Request, Reply]
	// handler is nil in a program that does not import the part.
	handler func(context.Context, Parts, Request) (Reply, error)
}

// Row implements PartCommand.
func (p *partCommand[Request, Reply]) Row() *Op { return p.command.Op }

// Registered implements PartCommand.
func (p *partCommand[Request, Reply]) Registered() bool { return p.handler != nil }

// DecodeRequest implements PartCommand.
func (p *partCommand[Request, Reply]) DecodeRequest(encoded []byte) (any, error) {
	return p.command.DecodeRequest(encoded)
}

// EncodeReply implements PartCommand.
func (p *partCommand[Request, Reply]) EncodeReply(reply any) ([]byte, error) {
	return p.command.EncodeReply(reply.(Reply))
}

// Subject implements PartCommand.
func (p *partCommand[Request, Reply]) Subject(request any) (keyspace, target string) {
	if p.subject == nil {
		return "", ""
	}
	return p.subject(request.(Request))
}

// Do implements PartCommand.
func (p *partCommand[Request, Reply]) Do(ctx context.Context, at Node, request any) (any, error) {
	q := request.(Request)
	if p.admit != nil {
		if err := p.admit(at, q); err != nil {
			return nil, err
		}
	}
	if p.handler == nil {
		return p.unavailable(at.Parts)
	}
	return p.handler(ctx, at.Parts, q)
}

// unavailable returns the answer of a node at which the part does not run.
func (p *partCommand[Request, Reply]) unavailable(parts Parts) (none Reply, _ error) {
	if p.replyWithoutPart != nil {
		return p.replyWithoutPart(parts), nil
	}
	return none, parts.refusal(p.part)
}
