package protocol

import (
	"cmp"
	"math"
	"time"

	"flotilla/internal/format/kvwire"
	"flotilla/raft/wire"
)

// Kind says what a Request asks or what a Reply holds.
type Kind uint8

// The kinds of requests. Their numbers never change. 20 to 31 are reserved for operations on
// members and groups, and 0 is taken by the hello, the first frame of a connection.
const (
	KindPut          Kind = 1
	KindGet          Kind = 2
	KindDelete       Kind = 3
	KindScan         Kind = 4
	KindStatus       Kind = 5
	KindOpenSession  Kind = 6
	KindCloseSession Kind = 7
	KindRoutes       Kind = 8
	// KindReport asks for everything that one node knows about the cluster without asking others.
	// KindSurvey asks for the merged reports of all nodes. Both are answered with ReplyStatus.
	KindReport Kind = 9
	KindSurvey Kind = 10
	// KindCommand asks for the administrative command that Request.Command names. Its encoded
	// arguments are in Request.Value.
	KindCommand Kind = 15
	KindAdmin   Kind = 16
	// KindExport asks for a snapshot of Group, which arrives as a series of ReplyExport. Timeout is
	// ignored: the export runs as long as the client reads.
	KindExport Kind = 17
	// KindKeyspace asks for the operation on a keyspace that Request.Keyspace describes.
	KindKeyspace Kind = 18
	// KindPiece carries, in Value, the next chunk of the file for an import. Its ID is that of the
	// request that began the import. An empty chunk ends the file. It gets no reply.
	KindPiece Kind = 19
)

// Request is one request of a client. Which fields a kind uses is documented at the fields. On the
// wire it is a msgpack array of the kind, the id, the timeout, and then the fields of that kind.
type Request struct {
	Kind Kind
	// ID is chosen by the client, and repeated in the reply.
	ID uint64
	// Timeout is how long the client waits, in whole milliseconds on the wire. 0 means MaxTimeout.
	Timeout time.Duration
	// Group is set for a write with a session, for a scan, for an export, and for opening or
	// closing a session. For a write it is the group that the client believes the key to be in. If
	// the key has moved to another group, the write is refused, because a session is valid in only
	// one group.
	Group wire.GroupID
	// Session, Sequence and Acked make a put or a delete happen exactly once. Sequence numbers the
	// write within its session, and a repetition has the same number. Acked tells the group which
	// earlier answers the client has received, so that it can forget them. CloseSession uses
	// Session.
	Session  kvwire.SessionID
	Sequence kvwire.Sequence
	Acked    kvwire.Sequence
	// Require is the precondition of a put or a delete.
	Require kvwire.Precondition
	// Consistency applies to a get or a scan.
	Consistency Consistency
	// Key is the key of a put, get or delete, or the prefix of a scan.
	Key []byte
	// Value is the value of a put. KindCommand, KindPiece and some operations of KindKeyspace carry
	// their data in it too.
	Value []byte
	// After and Limit page through a scan. It returns the keys after After, and at most Limit of
	// them. A Limit of 0 leaves the number to the server.
	After []byte
	Limit int
	// Admin is the operation of a KindAdmin request.
	Admin Admin
	// Keyspace is the operation of a KindKeyspace request.
	Keyspace Keyspace
	// Command is the name in a KindCommand request.
	Command string
	// Seen may be set in a request of KindKeyspace or KindCommand.
	Seen Seen
	// Selection may be set in a request for a status, a report, a survey or the list of keyspaces.
	// It is a record that names the keyspaces to answer for, and is exported for flotilla's own
	// packages.
	Selection []byte
	// Encoded holds the bytes of a put or a delete from the field Session on, as they arrived. The
	// server copies them into the group's command without encoding them again. DecodeRequest sets
	// it, and AppendRequest ignores it.
	Encoded []byte
}

// Seen is a condition of a request: it is refused if it concerns the keyspace called Name, and that
// has another tenant id than Tenant. There is no condition if Tenant is 0.
type Seen struct {
	Name   string
	Tenant uint64
}

// seenLength is the number of elements that a Seen adds at the end of a request.
const seenLength = 2

// mayHaveSeen reports whether q is of a kind that can carry a Seen.
func (q *Request) mayHaveSeen() bool { return q.Kind == KindKeyspace || q.Kind == KindCommand }

// hasSeen reports whether q.Seen is sent.
func (q *Request) hasSeen() bool { return q.mayHaveSeen() && q.Seen.Tenant != 0 }

// maySelect reports whether q is a request that can carry a Selection.
func (q *Request) maySelect() bool {
	isList := q.Kind == KindKeyspace && q.Keyspace.Op == KeyspaceList
	return isList || q.Kind == KindStatus || q.Kind == KindReport || q.Kind == KindSurvey
}

// hasSelection reports whether q.Selection is sent.
func (q *Request) hasSelection() bool { return q.maySelect() && len(q.Selection) > 0 }

// AppendRequest appends the encoding of q to dst. That is the body of one frame, without
// its header.
func AppendRequest(dst []byte, q *Request) []byte {
	// Every request begins with three elements: its kind, id and timeout. A request of an unknown
	// kind, whose length is 0, has only those.
	dst = wire.AppendArray(dst, cmp.Or(q.length(), 3))
	dst = wire.AppendUint(dst, uint64(q.Kind))
	dst = wire.AppendUint(dst, q.ID)
	dst = wire.AppendUint(dst, uint64(max(q.Timeout, 0).Milliseconds()))
	switch q.Kind {
	case KindPut, KindDelete:
		dst = kvwire.AppendWrite(
			wire.AppendUint(dst, uint64(q.Group)), q.Session, q.Sequence, q.Acked, q.Require, q.Key,
		)
		if q.Kind == KindPut {
			dst = wire.AppendBytes(dst, q.Value)
		}
	case KindGet:
		dst = wire.AppendUint(dst, uint64(q.Consistency))
		dst = wire.AppendBytes(dst, q.Key)
	case KindScan:
		dst = wire.AppendUint(dst, uint64(q.Group))
		dst = wire.AppendUint(dst, uint64(q.Consistency))
		dst = wire.AppendBytes(dst, q.Key)
		dst = wire.AppendBytes(dst, q.After)
		dst = wire.AppendUint(dst, uint64(max(q.Limit, 0)))
	case KindAdmin:
		dst = codec.AppendFields(dst, new(q.Admin))
	case KindKeyspace:
		dst = codec.AppendFields(dst, new(q.Keyspace))
		if q.Keyspace.Op.hasValue() {
			dst = wire.AppendBytes(dst, q.Value)
		}
	case KindCommand:
		dst = wire.AppendString(dst, cut(q.Command))
		dst = wire.AppendBytes(dst, q.Value)
	case KindPiece:
		dst = wire.AppendBytes(dst, q.Value)
	case KindOpenSession, KindExport:
		dst = wire.AppendUint(dst, uint64(q.Group))
	case KindCloseSession:
		dst = wire.AppendUint(dst, uint64(q.Group))
		dst = wire.AppendUint(dst, uint64(q.Session))
	}
	if q.hasSelection() {
		dst = wire.AppendBytes(dst, q.Selection)
	}
	if q.hasSeen() {
		dst = wire.AppendString(dst, cut(q.Seen.Name))
		dst = wire.AppendUint(dst, q.Seen.Tenant)
	}
	return dst
}

// requestLengths is the length of the array for each kind of request, and 0 for an unknown kind.
var requestLengths = [math.MaxUint8 + 1]int{
	KindPut:          10,
	KindGet:          5,
	KindDelete:       9,
	KindScan:         8,
	KindStatus:       3,
	KindOpenSession:  4,
	KindCloseSession: 5,
	KindRoutes:       3,
	KindReport:       3,
	KindSurvey:       3,
	KindCommand:      5,
	KindAdmin:        8,
	KindExport:       4,
	KindKeyspace:     6,
	KindPiece:        4,
}

// length returns the number of elements in the array that encodes q, or 0 if q's kind is unknown.
func (q *Request) length() int {
	n := requestLengths[q.Kind]
	if q.Kind == KindKeyspace && q.Keyspace.Op.hasValue() {
		n++
	}
	if q.hasSelection() {
		n++
	}
	if q.hasSeen() {
		n += seenLength
	}
	return n
}

// DecodeRequest reads the body of a frame into q, which it overwrites. q's byte slices alias body.
// It does not check the sizes of keys and values, which only MaxFrameBytes bounds here. That is
// left to the server, which can refuse them with a specific error. If the beginning of the request
// could be read, q.Kind and q.ID are set even if the rest could not. Errors are *wire.DecodeError.
func DecodeRequest(body []byte, q *Request) error {
	var r wire.Reader
	r.Reset(body)
	// 16 is an upper bound on the length of any request's array.
	n := r.ArrayLen(16)
	*q = Request{Kind: Kind(r.UintMax(math.MaxUint8)), ID: r.Uint()}
	q.Timeout = time.Duration(min(r.Uint(), uint64(MaxTimeout.Milliseconds()))) * time.Millisecond
	known := requestLengths[q.Kind] != 0
	// The length of a request with optional elements depends on its content, and is checked below.
	wrongLength := !q.mayHaveSeen() && !q.maySelect() && n != requestLengths[q.Kind]
	if r.Err() == nil && (!known || wrongLength) {
		r.Fail("request", wire.ErrInvalid)
	}

	switch q.Kind {
	case KindPut, KindDelete:
		q.Group = wire.GroupID(r.Uint())
		q.Encoded = body[r.Offset():]
		q.Session, q.Sequence, q.Acked, q.Require, q.Key = kvwire.ReadWrite(&r)
		if q.Kind == KindPut {
			q.Value = r.Bytes()
		}
	case KindGet:
		q.Consistency = Consistency(r.UintMax(uint64(Stale)))
		q.Key = r.Bytes()
	case KindScan:
		q.Group = wire.GroupID(r.Uint())
		q.Consistency = Consistency(r.UintMax(uint64(Stale)))
		q.Key, q.After = r.Bytes(), r.Bytes()
		q.Limit = int(min(r.Uint(), kvwire.MaxPageItems))
	case KindAdmin:
		q.Admin = readFields[Admin](&r, 5)
	case KindKeyspace:
		q.Keyspace = readFields[Keyspace](&r, 3)
		if q.Keyspace.Op.hasValue() {
			q.Value = r.Bytes()
		}
	case KindCommand:
		q.Command, q.Value = r.String(MaxTextBytes), r.Bytes()
	case KindPiece:
		q.Value = r.Bytes()
	case KindOpenSession, KindExport:
		q.Group = wire.GroupID(r.Uint())
	case KindCloseSession:
		q.Group = wire.GroupID(r.Uint())
		q.Session = kvwire.SessionID(r.Uint())
	}
	// A selection is one element, and a Seen is two.
	if q.maySelect() && (n-q.length())%seenLength == 1 {
		q.Selection = r.Bytes()
	}
	if q.mayHaveSeen() && n == q.length()+seenLength {
		q.Seen = Seen{Name: r.String(MaxTextBytes), Tenant: r.Uint()}
	}
	if r.Err() == nil && n != q.length() {
		r.Fail("request", wire.ErrInvalid)
	}
	return r.Done()
}

// readFields reads the n fields of a T, and returns it by value. The codec must not get a pointer
// into the Request, because that would move every Request to the heap. For the same reason
// AppendRequest gives the codec a copy.
func readFields[T any](r *wire.Reader, n int) (v T) {
	codec.ReadFields(r, &v, n)
	return v
}
