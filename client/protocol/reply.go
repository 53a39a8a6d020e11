package protocol

import (
	"cmp"
	"math"

	"flotilla/internal/format/kvwire"
	"flotilla/raft/wire"
)

// The kinds of replies. Their numbers never change. The names after each colon are the fields of
// Reply that the kind uses.
const (
	// ReplyWrite answers a put or a delete: Outcome, Revision, Group, Epoch.
	ReplyWrite Kind = 64
	// ReplyValue answers a get: Outcome, Revision, Group, Value.
	ReplyValue Kind = 65
	// ReplyPage answers a scan with one page of keys: Items, and More if further keys follow.
	ReplyPage Kind = 66
	// ReplyStatus answers a request for the status: Status.
	ReplyStatus Kind = 67
	// ReplySession answers a request to open or close a session: Outcome, Session.
	ReplySession Kind = 68
	// ReplyRoutes answers a request for the routes, which give each shard a group: Routes.
	ReplyRoutes Kind = 69
	// ReplyError answers any request: Err.
	ReplyError Kind = 70
	// ReplyAdmin answers an administrative operation: Group, Text.
	ReplyAdmin Kind = 71
	// ReplyExport answers an export with the next chunk of a snapshot's bytes: Value, and More
	// unless it was the last one. An empty chunk with More says that the node is still working.
	ReplyExport Kind = 72
	// ReplyKeyspace answers an operation on a keyspace: Outcome, Group, Revision, Text, More.
	// kvwire.NotFound says that no keyspace has the name, and kvwire.Conflict that the name is
	// taken. With kvwire.Invalid, Text says what is wrong with the file that was to be imported.
	// Otherwise Text has notes for the user, one on each line. More asks the client to begin
	// sending the file; the final reply comes later.
	ReplyKeyspace Kind = 73
	// ReplyAccess says who may access a keyspace: Open, Suspended, Value. Open says that callers
	// without a certificate are let in while the keyspace has Auth off. Value has the CAs that the
	// keyspace trusts, encoded as in the request KeyspaceTrust.
	ReplyAccess Kind = 74
	// ReplyCommand answers an administrative command: Outcome, and with kvwire.OK its encoded
	// result in Value. kvwire.NotFound and kvwire.Conflict are about the name of a keyspace, as in
	// ReplyKeyspace. kvwire.Invalid says that the node is too old for the command, and has done
	// nothing.
	ReplyCommand Kind = 75
)

// Reply is a server's answer to the request that has the same ID. Kind decides which of the other
// fields are used, and what they mean. The comment of each kind, from ReplyWrite to ReplyCommand,
// lists its fields.
type Reply struct {
	Kind     Kind
	ID       uint64
	Outcome  kvwire.Outcome
	Revision kvwire.Revision
	Group    wire.GroupID
	Epoch    uint64
	Session  kvwire.SessionID
	Value    []byte
	Items    []kvwire.Item
	More     bool
	Open     bool
	Status   *Status
	Routes   *Routes
	Text     string
	// Suspended says that the keyspace is suspended. It is encoded only if it is true, so a
	// ReplyAccess has either four or five elements.
	Suspended bool
	// Err is never nil in a ReplyError. Err.Cause is not sent.
	Err *wire.Error
}

// AppendReply appends the encoding of p to dst, as the body of a frame. The encoding is a msgpack
// array of the kind, the id and the fields of that kind. A text that is longer than MaxTextBytes is
// cut to that length.
func AppendReply(dst []byte, p *Reply) []byte {
	// head begins an array of n elements, and appends the first two: the kind and the id. So n is
	// the number of the kind's fields plus two.
	head := func(n int) []byte {
		return wire.AppendUint(wire.AppendUint(wire.AppendArray(dst, n), uint64(p.Kind)), p.ID)
	}
	switch p.Kind {
	case ReplyWrite:
		dst = wire.AppendUint(head(6), uint64(p.Outcome))
		dst = wire.AppendUint(dst, uint64(p.Revision))
		dst = wire.AppendUint(dst, uint64(p.Group))
		return wire.AppendUint(dst, p.Epoch)
	case ReplyValue:
		dst = wire.AppendUint(head(6), uint64(p.Outcome))
		dst = wire.AppendUint(dst, uint64(p.Revision))
		dst = wire.AppendUint(dst, uint64(p.Group))
		return wire.AppendBytes(dst, p.Value)
	case ReplyPage:
		// More is followed by the key, the value and the revision of each item, without nesting.
		dst = wire.AppendBool(head(3+3*len(p.Items)), p.More)
		for i := range p.Items {
			dst = wire.AppendBytes(dst, p.Items[i].Key)
			dst = wire.AppendBytes(dst, p.Items[i].Value)
			dst = wire.AppendUint(dst, uint64(p.Items[i].Revision))
		}
		return dst
	case ReplySession:
		dst = wire.AppendUint(head(4), uint64(p.Outcome))
		return wire.AppendUint(dst, uint64(p.Session))
	case ReplyStatus:
		return appendStatus(head(3), p.Status)
	case ReplyRoutes:
		return appendRoutes(head(3), p.Routes)
	case ReplyExport:
		dst = wire.AppendBool(head(4), p.More)
		return wire.AppendBytes(dst, p.Value)
	case ReplyKeyspace:
		dst = wire.AppendUint(head(7), uint64(p.Outcome))
		dst = wire.AppendUint(dst, uint64(p.Group))
		dst = wire.AppendUint(dst, uint64(p.Revision))
		dst = wire.AppendString(dst, cut(p.Text))
		return wire.AppendBool(dst, p.More)
	case ReplyAccess:
		if p.Suspended {
			dst = wire.AppendBool(head(5), p.Open)
			dst = wire.AppendBytes(dst, p.Value)
			return wire.AppendBool(dst, true)
		}
		dst = wire.AppendBool(head(4), p.Open)
		return wire.AppendBytes(dst, p.Value)
	case ReplyCommand:
		dst = wire.AppendUint(head(4), uint64(p.Outcome))
		return wire.AppendBytes(dst, p.Value)
	case ReplyAdmin:
		dst = wire.AppendUint(head(4), uint64(p.Group))
		return wire.AppendString(dst, cut(p.Text))
	default:
		// The remaining kind is ReplyError.
		return appendError(head(7), p.Err)
	}
}

// appendError appends [class, code, group, leader, detail] without an array of its own.
func appendError(dst []byte, e *wire.Error) []byte {
	dst = wire.AppendUint(dst, uint64(ClassOf(e.Code)))
	dst = wire.AppendUint(dst, uint64(e.Code))
	dst = wire.AppendUint(dst, uint64(e.Group))
	dst = wire.AppendUint(dst, uint64(e.Leader))
	return wire.AppendString(dst, cut(e.Detail))
}

// DecodeReply decodes the body of a frame into p. It overwrites all of p, but reuses the capacity
// of p.Items. The byte slices in p point into body. An error is a *wire.DecodeError.
func DecodeReply(body []byte, p *Reply) error {
	var r wire.Reader
	r.Reset(body)
	// The longest reply is a page: kind, id and More, and then three elements for each item. Each
	// case below sets wantLen to the length that its kind must have.
	n := r.ArrayLen(3 + 3*kvwire.MaxPageItems)
	*p = Reply{Kind: Kind(r.UintMax(math.MaxUint8)), ID: r.Uint(), Items: p.Items[:0]}
	wantLen := n
	switch p.Kind {
	case ReplyWrite:
		wantLen = 6
		p.Outcome = readOutcome(&r)
		p.Revision = kvwire.Revision(r.Uint())
		p.Group, p.Epoch = wire.GroupID(r.Uint()), r.Uint()
	case ReplyValue:
		wantLen = 6
		p.Outcome = readOutcome(&r)
		p.Revision = kvwire.Revision(r.Uint())
		p.Group, p.Value = wire.GroupID(r.Uint()), r.Bytes()
	case ReplyPage:
		// Kind, id and More are three elements, and so is each item. So n must be a multiple of
		// three. If it is not, wantLen differs from n, and the reply is refused below.
		wantLen = n - n%3
		p.More = r.Bool()
		for range n/3 - 1 {
			p.Items = append(p.Items, kvwire.Item{
				Key:      r.Bytes(),
				Value:    r.Bytes(),
				Revision: kvwire.Revision(r.Uint()),
			})
		}
	case ReplySession:
		wantLen = 4
		p.Outcome = readOutcome(&r)
		p.Session = kvwire.SessionID(r.Uint())
	case ReplyStatus:
		wantLen = 3
		p.Status = readStatus(&r)
	case ReplyRoutes:
		wantLen = 3
		p.Routes = readRoutes(&r)
	case ReplyExport:
		wantLen = 4
		p.More, p.Value = r.Bool(), r.Bytes()
	case ReplyAccess:
		wantLen = 4
		p.Open, p.Value = r.Bool(), r.Bytes()
		p.Suspended = n == 5 && r.Bool()
		if p.Suspended {
			wantLen = 5
		}
	case ReplyCommand:
		wantLen = 4
		p.Outcome, p.Value = readOutcome(&r), r.Bytes()
	case ReplyAdmin:
		wantLen = 4
		p.Group, p.Text = wire.GroupID(r.Uint()), r.String(MaxTextBytes)
	case ReplyKeyspace:
		wantLen = 7
		p.Outcome = readOutcome(&r)
		p.Group = wire.GroupID(r.Uint())
		p.Revision = kvwire.Revision(r.Uint())
		p.Text, p.More = r.String(MaxTextBytes), r.Bool()
	case ReplyError:
		wantLen = 7
		p.Err = readError(&r)
	default:
		// An unknown kind is invalid at any length.
		wantLen = -1
	}

	if n != wantLen {
		r.Fail("reply", wire.ErrInvalid)
	}
	return r.Done()
}

// readOutcome reads an Outcome. The valid ones are 1 to kvwire.Invalid.
func readOutcome(r *wire.Reader) kvwire.Outcome {
	o := kvwire.Outcome(r.UintMax(uint64(kvwire.Invalid)))
	if r.Err() == nil && o == 0 {
		r.Fail("outcome", wire.ErrInvalid)
	}
	return o
}

// readError reads what appendError wrote. A newer node may send a code that this version does not
// know. Each error therefore also carries its class, which says what a caller can do about it. An
// unknown code is replaced by a known code of the same class.
func readError(r *wire.Reader) *wire.Error {
	class := Class(r.UintMax(math.MaxUint8))
	e := &wire.Error{Code: wire.Code(r.UintMax(math.MaxUint8))}
	e.Group = wire.GroupID(r.Uint())
	e.Leader = wire.NodeID(r.UintMax(uint64(wire.MaxNodeID)))
	e.Detail = r.String(MaxTextBytes)
	if _, known := codeKinds[e.Code]; !known {
		e.Code = cmp.Or(codeOfClass[class], wire.CodeInternal)
	}
	return e
}

// codeOfClass maps a class to the code that replaces unknown codes of that class.
var codeOfClass = map[Class]wire.Code{
	ClassUsage:          wire.CodeBadRequest,
	ClassPrecondition:   wire.CodeBadRequest,
	ClassUnavailable:    wire.CodeNotApplied,
	ClassFenced:         wire.CodeStaleEpoch,
	ClassOutcomeUnknown: wire.CodeUnknownOutcome,
}
