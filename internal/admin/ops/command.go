package ops

import (
	"context"
	"errors"
	"fmt"

	"flotilla/catalog"
	"flotilla/internal/format/record"
	"flotilla/raft/wire"
)

const (
	// MaxRequestBytes limits the encoded size of a request. A request holds only arguments, never
	// the content of a file.
	MaxRequestBytes = 256 << 10
	// MaxReplyBytes limits the encoded size of a reply, so that it fits one frame of the client
	// protocol.
	MaxReplyBytes = 1 << 20
)

// limits gives the size limits that the struct tags of a command's records refer to by name, as in
// `max:"text"`. A limit counts the bytes of a string or the items of a list. The values are those
// of the client protocol.
var limits = record.Limits{
	"text":       512,
	"nodes":      128,
	"groups":     20_002,
	"replicas":   64,
	"properties": 64,
	"name":       63,
	"hint":       512,
	"urls":       16,
	"patterns":   64,
	"authority":  8 << 10,
	"kind":       64,
	"revoked":    64,
	"note":       48,
	"page":       32 << 10,
	"copies":     catalog.MaxCopySources,
	"followers":  catalog.MaxFollowers,
	"followed":   catalog.MaxFollowed,
}

var (
	// strict refuses to decode a record that has unknown fields, and tolerant skips such fields.
	strict   = record.Codec{Limits: limits}
	tolerant = record.Codec{Limits: limits, SkipUnknown: true}
)

// ErrNewerRequest says that a request sets a field which this program does not know.
var ErrNewerRequest = errors.New("the request contains a field that only a newer version understands")

// Command is an administrative operation that a client sends to a node as a name and a record. A
// record is a struct that package record encodes, and Request and Reply must both be such structs.
// The embedded Op has the name and the other properties of the operation.
//
// The client uses Call. The node uses DecodeRequest, carries out the operation, and answers with
// EncodeReply.
//
// Later versions may add optional fields at the end of either struct. Those are not sent while they
// are zero. A client skips the fields of a reply that it does not know. A node does not skip those
// of a request, because ignoring an option such as "dry run" would do harm. It answers that it is
// too old, and the client asks another node.
type Command[Request, Reply any] struct{ *Op }

// None is the record of a command without arguments, or without a result.
type None struct{}

// FailureReporter is implemented by a reply that reports a failure in one of its own fields. Such a
// reply is used where the caller needs the other fields even after a failure. The error appears in
// the audit log, so it must not contain a stored key.
type FailureReporter interface{ Failure() error }

var (
	_ FailureReporter = Comparison{}
	_ FailureReporter = Switchover{}
)

// NewCommand adds o to the table of operations. Call it only to initialize a package variable. It
// panics if a type cannot be a record, so that such a mistake fails every test and never reaches a
// running node.
func NewCommand[Request, Reply any](o Op) Command[Request, Reply] {
	// Encoding a zero value panics if its type cannot be a record. The results are not needed.
	strict.Marshal(new(Request))
	strict.Marshal(new(Reply))
	rows = append(rows, &o)
	byName[o.Name] = &o
	return Command[Request, Reply]{&o}
}

// withSubject sets c.Subject.
func (c Command[Request, Reply]) withSubject(of func(Request) (keyspace, target string)) Command[Request, Reply] {
	c.Subject = func(encoded []byte) (keyspace, target string) {
		if q, err := c.DecodeRequest(encoded); err == nil {
			return of(q)
		}
		return "", ""
	}
	return c
}

// Sender sends an encoded request to a node that knows the named command, and waits for the encoded
// reply. *client.Client implements it.
type Sender interface {
	Command(ctx context.Context, name string, request []byte) ([]byte, error)
}

// Call sends the request q through s, and returns the decoded reply. It returns the errors of s
// unchanged. It notes a change in ctx (Changes), which s cannot do, because a reply may be a
// refusal.
func (c Command[Request, Reply]) Call(ctx context.Context, s Sender, q Request) (r Reply, _ error) {
	encoded, err := s.Command(ctx, c.Name, strict.Marshal(&q))
	if err != nil {
		c.NoteOutcome(ctx, err)
		return r, err
	}
	if err := tolerant.Unmarshal(encoded, &r); err != nil {
		c.NoteOutcome(ctx, nil)
		return r, fmt.Errorf("%s: the node has executed the request, but its reply cannot be read: %w", c.Action, err)
	}

	var failure error
	if reporter, mayRefuse := any(r).(FailureReporter); mayRefuse {
		failure = reporter.Failure()
	}
	c.NoteOutcome(ctx, failure)
	return r, nil
}

// DecodeRequest decodes a request that Call has sent. The error is ErrNewerRequest or a
// *wire.Error.
func (c Command[Request, Reply]) DecodeRequest(encoded []byte) (q Request, _ error) {
	if err := CheckRequestSize(encoded); err != nil {
		return q, err
	}
	if strict.Unmarshal(encoded, &q) == nil {
		return q, nil
	}
	// The request is either malformed, or has a newer field. It is the latter if it can be read
	// when unknown fields are skipped.
	if err := tolerant.Unmarshal(encoded, new(Request)); err != nil {
		return q, &wire.Error{Code: wire.CodeBadRequest, Detail: "the arguments cannot be read: " + err.Error()}
	}
	return q, ErrNewerRequest
}

// EncodeReply encodes r for Call. It returns a *wire.Error if the result exceeds MaxReplyBytes.
func (c Command[Request, Reply]) EncodeReply(r Reply) ([]byte, error) {
	encoded := strict.Marshal(&r)
	if len(encoded) > MaxReplyBytes {
		return nil, &wire.Error{
			Code:   wire.CodeInternal,
			Detail: fmt.Sprintf("the reply has %d bytes, and the limit is %d", len(encoded), MaxReplyBytes),
		}
	}
	return encoded, nil
}

// CheckRequestSize returns a *wire.Error if the record of a request is over MaxRequestBytes.
func CheckRequestSize(encoded []byte) error {
	if len(encoded) > MaxRequestBytes {
		return &wire.Error{
			Code:   wire.CodeBadRequest,
			Detail: fmt.Sprintf("the arguments have %d bytes, and the limit is %d", len(encoded), MaxRequestBytes),
		}
	}
	return nil
}

// EncodedSize returns the encoded size of part, which is a record within a request or a reply.
func EncodedSize[Record any](part *Record) int { return len(strict.Marshal(part)) }
