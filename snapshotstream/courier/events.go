package courier

import (
	"errors"
	"time"

	"flotilla/quictransport"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// Event is an event of a snapshot transfer, one of the types below.
type Event any

// TransferStarted reports that both sides have agreed on a snapshot. Exactly one TransferEnded
// follows.
type TransferStarted struct {
	Group     wire.GroupID
	Peer      wire.NodeID
	Direction Direction
	Index     wire.Index
	// BytesBefore is how many of BytesTotal were already durable at the receiver. BytesTotal is 0
	// if the transfer ended before the size was known.
	BytesBefore, BytesTotal uint64
}

// TransferEnded reports the outcome of a transfer.
type TransferEnded struct {
	Group     wire.GroupID
	Peer      wire.NodeID
	Direction Direction
	Index     wire.Index
	// BytesDone is how many of BytesTotal are durable at the receiver, and BytesBefore how many
	// were when the transfer began.
	BytesBefore, BytesDone, BytesTotal uint64
	Took                               time.Duration
	// Err is nil if the receiver holds the complete snapshot durably.
	Err error
}

// Trouble reports whether the outcome is a problem that an operator should look at. It is false if
// all bytes arrived, a newer snapshot exists, another transfer took over, or the peer cancelled.
func (e TransferEnded) Trouble() bool {
	refused, isRefused := errors.AsType[*snapshotstream.RefusedError](e.Err)
	reset, isReset := errors.AsType[*quictransport.ResetError](e.Err)
	complete := e.Err == nil || (e.BytesTotal > 0 && e.BytesDone == e.BytesTotal)
	overtaken := errors.Is(e.Err, snapshotstream.ErrOvertaken) ||
		(isRefused && refused.Reason == snapshotstream.ReasonOvertaken)
	takenOver := errors.Is(e.Err, snapshotstream.ErrTakenOver)
	cancelledByPeer := isReset && reset.Remote && reset.Reason == quictransport.ReasonNone
	return !complete && !overtaken && !takenOver && !cancelledByPeer
}

// NotInstalled reports that the local replica of Group failed to install the snapshot from Peer.
type NotInstalled struct {
	Group wire.GroupID
	Peer  wire.NodeID
	Index wire.Index
	Err   error
}
