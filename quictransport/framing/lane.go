package framing

// Lane is a kind of stream, as named in prefaces, refusals and metrics. The numbers are part of the
// wire format.
type Lane uint8

// The lanes. A connection has one control lane, one forward lane, and several append lanes that
// differ by index.
const (
	LaneControl Lane = 1
	LaneAppend  Lane = 2
	LaneForward Lane = 3
	// LaneSnapshot marks the stream of one snapshot transfer.
	LaneSnapshot Lane = 4

	// NumLanes is one above the highest.
	NumLanes = 5
)
