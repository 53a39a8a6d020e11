package framing

// Fixed limits, each with its reason.
const (
	// MaxFrame bounds one frame, in bytes without its length prefix. A reader's memory grows with
	// the bytes that have arrived, never with the declared length.
	MaxFrame = 16 << 20
	// MaxElement bounds one element, so that it fits into a frame.
	MaxElement = MaxFrame - headBytes
	// MaxBody bounds one forwarded request or reply; a batch of commands at the hard entry
	// limit fits.
	MaxBody = 8<<20 + 4<<10
	// maxPreface bounds a preface: some 70 bytes today, with space for later fields.
	maxPreface = 1 << 10
	// readStep is how much is allocated for a frame before any of it has arrived. The buffer then
	// doubles as it fills.
	readStep = 64 << 10
	// frameTarget is the size at which a new frame is begun. It is large enough to amortise headers
	// and system calls, and small enough that the receiver can work while more data arrives.
	frameTarget = 1 << 20
	// keepBuffer is the largest lane buffer kept for reuse once a burst is over.
	keepBuffer = 2 << 20
	// resendBytes and resendFrames bound the forward frames that are kept after writing, in case
	// the peer's epoch fence refuses them. They cover a round trip's worth, and two frames with the
	// largest command or value in them.
	resendBytes  = 4 << 20
	resendFrames = 256
)
