package framing

import "flotilla/raft/wire"

// NoticeKind is what a notice on the control lane says.
type NoticeKind uint8

// The notices.
const (
	// NoticeRefused: the sender's epoch fence has refused frame Seq of Lane as stale. The stamp of
	// the frame with the notice carries the current epoch.
	NoticeRefused NoticeKind = 1
	// NoticeGoodbye: the sender is closing down on purpose and waits for this side to close the
	// connection.
	NoticeGoodbye NoticeKind = 2
	// NoticeCommits: the sender's log has made Seq commits durable.
	NoticeCommits NoticeKind = 3
)

// Notice is a message between two nodes that belongs to no group.
type Notice struct {
	Kind  NoticeKind
	Lane  Lane
	Index uint8
	// Seq is a count of commits for NoticeCommits. For NoticeRefused it is the number of a frame in
	// its lane, from 1.
	Seq uint64
}

// appendNotice appends a whole frame without elements that carries n.
func appendNotice(dst []byte, n Notice) []byte {
	at := len(dst)
	dst = appendHead(dst)
	// The notice is a fourth element of the frame's array, after the two epochs and the empty list.
	dst[at+LengthBytes] = codeArray4
	dst = wire.AppendArray(dst, 4)
	dst = wire.AppendUint(dst, uint64(n.Kind))
	dst = wire.AppendUint(dst, uint64(n.Lane))
	dst = wire.AppendUint(dst, uint64(n.Index))
	return wire.AppendUint(dst, n.Seq)
}

// ReadNotice reads what appendNotice appends after the elements. Kinds of a later version are
// returned as they are.
func ReadNotice(r *wire.Reader) Notice {
	r.Array(4)
	return Notice{
		Kind:  NoticeKind(r.UintMax(0xff)),
		Lane:  Lane(r.UintMax(0xff)),
		Index: uint8(r.UintMax(0xff)),
		Seq:   r.Uint(),
	}
}
