package quictransport

import (
	"errors"
	"fmt"

	"flotilla/raft/wire"
)

// EventKind classifies an Event.
type EventKind uint8

// The events.
const (
	// EventConnected: a connection to Peer is established.
	EventConnected EventKind = 1
	// EventClosed: an established connection has ended; Err is a *CloseError.
	EventClosed EventKind = 2
	// EventRefused: a connection of an authenticated peer ended before it was established; Err
	// says why.
	EventRefused EventKind = 3
	// EventDialFailed: dialling Peer failed. Like EventRefused, it is emitted once per error text
	// until Peer has stayed connected for a while. After eight different texts, at most one a
	// minute is emitted.
	EventDialFailed EventKind = 4
	// EventGoodbye: Peer is stopping on purpose.
	EventGoodbye EventKind = 5
	// EventStale: the fence has begun to refuse Peer's frames; Err is an *epoch.StaleError.
	EventStale EventKind = 6
	// EventSmallBuffer: the system grants smaller UDP buffers than QUIC wants; Err says how much
	// and what to do.
	EventSmallBuffer EventKind = 7
	// EventDetour: a third node carries the datagrams for Peer; Err names it.
	EventDetour EventKind = 8
	// EventDetourEnded: no third node has had to do so for a while.
	EventDetourEnded EventKind = 9
	// EventSocketError: the socket has an error that ends no connection; Err says which, and what
	// follows. It is emitted at most once an hour for each error.
	EventSocketError EventKind = 10
	// EventCarriers: this node has opened further connections to Peer, for the large values of
	// several groups. PathStats.Carriers has their number.
	EventCarriers EventKind = 11
	// EventCarriersEnded: the last of them takes no more data, while the connection goes on.
	EventCarriersEnded EventKind = 12
)

var eventText = [...]string{
	EventConnected:     "connected",
	EventClosed:        "closed",
	EventRefused:       "refused",
	EventDialFailed:    "dial failed",
	EventGoodbye:       "goodbye",
	EventStale:         "stale",
	EventSmallBuffer:   "small UDP buffer",
	EventDetour:        "reached by a detour",
	EventDetourEnded:   "no longer reached by a detour",
	EventSocketError:   "socket error",
	EventCarriers:      "gets large values over carriers",
	EventCarriersEnded: "no longer gets large values over carriers",
}

// String returns the kind in words.
func (k EventKind) String() string {
	if int(k) < len(eventText) && eventText[k] != "" {
		return eventText[k]
	}
	return fmt.Sprintf("event %d", uint8(k))
}

// Event tells operators what happened. The transport never logs.
type Event struct {
	Kind EventKind
	// Peer is the node concerned; NoNode when it is unknown.
	Peer wire.NodeID
	// Addr is the other side's address.
	Addr string
	Err  error
}

// Trouble reports whether the event is a problem that an operator should look at. A duplicate
// connection is normal when both sides dial at once.
func (e Event) Trouble() bool {
	switch e.Kind {
	case EventDialFailed, EventSmallBuffer, EventDetour, EventSocketError:
		return true
	case EventRefused:
		return e.Said() != ReasonDuplicate
	}
	return false
}

// Said returns the reason that the peer gave for closing the connection, or 0 if the peer did not
// close it.
func (e Event) Said() Reason {
	if closed, ok := errors.AsType[*CloseError](e.Err); ok && closed.Remote {
		return closed.Reason
	}
	return 0
}
