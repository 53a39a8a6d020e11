package framing

// Fixed limits, each with its reason.
const (
	// MaxFrame bounds one frame, in bytes without its length prefix. A reader's memory grows with
	// the bytes that have arrived, never with the declared length.
	MaxFrame = 16 << 20
	// MaxElement bounds one element of a frame, such as a Raft message or a forwarded request. It
	// leaves room for the frame's header (headBytes), so that any element fits into a frame.
	MaxElement = MaxFrame - headBytes
	// MaxBody bounds one forwarded request or reply; a batch of commands at the hard entry
	// limit fits.
	MaxBody = 8<<20 + 4<<10
	// maxPreface bounds the Preface, which begins a stream and identifies its sender and its kind
	// of traffic (its lane). A preface has some 70 bytes, so there is space for more fields.
	maxPreface = 1 << 10
	// readStep is how much is allocated for a frame before any of it has arrived. The buffer then
	// doubles as it fills.
	readStep = 64 << 10
	// frameTarget is the size at which a new frame is begun. It is large enough to amortise headers
	// and system calls, and small enough that the receiver can work while more data arrives.
	frameTarget = 1 << 20
	// keepBuffer is the largest lane buffer kept for reuse once a burst is over.
	keepBuffer = 2 << 20
	// resendBytes and resendFrames bound the frames with forwarded requests and replies that are
	// kept after they were written. The peer refuses a frame whose epoch is out of date, and a kept
	// frame can then be sent again. The bounds cover what is written during one round trip: as many
	// bytes of requests as may await their replies by default, or the largest reply.
	resendBytes  = MaxBody + frameTarget
	resendFrames = 256
)
