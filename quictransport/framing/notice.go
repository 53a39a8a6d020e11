package framing

import "flotilla/raft/wire"

// NoticeKind is the kind of a Notice.
type NoticeKind uint8

// The notices.
const (
	// NoticeRefused says that the sender of the notice has refused a frame, because the frame had
	// an outdated epoch. Lane, Index and Seq identify that frame. The notice does not name the
	// current epoch, because the frame that carries the notice is stamped with it.
	NoticeRefused NoticeKind = 1
	// NoticeGoodbye says that the sender is shutting down on purpose, and waits for the receiver to
	// close the connection.
	NoticeGoodbye NoticeKind = 2
	// NoticeCommits tells, in Seq, how many disk commits the sender's log store has made. The
	// receiver keeps the count, to notice if the sender's data directory is later replaced by an
	// older copy.
	NoticeCommits NoticeKind = 3
	// NoticeAfter is the only notice on an append lane. It says that the lane's next message was
	// sent after frame Seq of the other append lane, which may have an earlier message of the same
	// group.
	NoticeAfter NoticeKind = 4
	// NoticeReceived is a receipt. It tells, in Seq, how many bytes the sender of the notice has
	// read from the lane that Lane and Index name, not counting the preface.
	NoticeReceived NoticeKind = 5
	// Kind 6 belongs to the transport's carriers, and kind 7 to its beacons.
)

// Notice is a message between two nodes that belongs to no group. A connection has several streams,
// called lanes, and most notices travel on the control lane.
type Notice struct {
	Kind NoticeKind
	// Lane and Index are set for NoticeRefused and NoticeReceived. Lane is the kind of lane that
	// the notice is about, and Index tells the lanes of that kind apart.
	Lane  Lane
	Index uint8
	// Seq is a count of commits for NoticeCommits, and of bytes for NoticeReceived. Otherwise it is
	// the number of a frame in its lane, from 1.
	Seq uint64
}

// appendNotice appends a whole frame that carries only n.
//
// A frame is a MessagePack array of two epochs and a list of messages. A notice is an optional
// fourth item of that array. Here the list is empty.
func appendNotice(dst []byte, n Notice) []byte {
	at := len(dst)
	dst = appendHead(dst)
	// appendHead has begun an array of three items, after the frame's length. Make it four.
	dst[at+LengthBytes] = codeArray4
	dst = wire.AppendArray(dst, 4)
	dst = wire.AppendUint(dst, uint64(n.Kind))
	dst = wire.AppendUint(dst, uint64(n.Lane))
	dst = wire.AppendUint(dst, uint64(n.Index))
	return wire.AppendUint(dst, n.Seq)
}

// ReadNotice reads the notice that follows a frame's list of messages. It does not check the kind,
// so one that only a later version knows is returned as it is.
func ReadNotice(r *wire.Reader) Notice {
	r.Array(4)
	return Notice{
		Kind:  NoticeKind(r.UintMax(0xff)),
		Lane:  Lane(r.UintMax(0xff)),
		Index: uint8(r.UintMax(0xff)),
		Seq:   r.Uint(),
	}
}
