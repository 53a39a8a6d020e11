package quictransport

import (
	"time"

	"flotilla/quictransport/framing"
)

// Nodes may have different values of Limits.Beacon, as they do while an operator changes the
// heartbeat by a rolling restart. So each announces its own, and is judged by that.

const (
	// noticeBeacon tells, in Seq, the sender's Limits.Beacon in microseconds. It also says that the
	// sender echoes probes that come by a detour.
	noticeBeacon framing.NoticeKind = 7
	// maxPeerBeacon bounds what a peer's notice can make this node wait for.
	maxPeerBeacon = 10 * time.Second
)

// beaconNotice returns this node's announcement. It follows the first frame, and is repeated with
// the receipts because the fence may refuse it.
func (c *conn) beaconNotice() framing.Notice {
	return framing.Notice{Kind: noticeBeacon, Seq: uint64(c.t.limits.Beacon.Microseconds())}
}

func (c *conn) handleBeaconNotice(n framing.Notice) {
	micros := min(n.Seq, uint64(maxPeerBeacon.Microseconds()))
	c.announcedBeacon.Store(int64(micros) * int64(time.Microsecond))
}

// peerBeacon returns the interval between the peer's beacons, or 0 if it has announced none.
func (c *conn) peerBeacon() time.Duration { return time.Duration(c.announcedBeacon.Load()) }

// allowedSilence returns how long the peer may be silent before it loses the connection. A peer
// with slower beacons than this node's gets the time of three, since it may skip every other one.
func (c *conn) allowedSilence() time.Duration {
	limits := &c.t.limits
	if c.peerBeacon() <= limits.Beacon {
		return limits.Silence
	}
	return max(limits.Silence, 3*c.peerBeacon())
}
