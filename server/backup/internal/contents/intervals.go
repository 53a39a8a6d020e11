package contents

import (
	"time"

	"flotilla/internal/admin/heartbeat"
)

// The nodes keep these intervals, and readers rely on them to judge what a folder should contain.
const (
	// ShipInterval is the time between two uploads of a node. If all nodes are lost, the writes of
	// about this much time are lost with them.
	ShipInterval = 5 * time.Second
	// IdleAuditInterval is how often the folder is audited while the nodes upload nothing.
	IdleAuditInterval = 24 * time.Hour

	// HeartbeatInterval is the time between two beats. A heartbeat that does not advance for
	// HeartbeatLapse counts as stopped.
	HeartbeatInterval = time.Duration(heartbeat.Interval) * time.Millisecond
	HeartbeatLapse    = time.Duration(heartbeat.Lapse) * time.Millisecond
	// HeartbeatPoll is how often a node checks whether a beat is due, and how often a node or a
	// reader reads a heartbeat for which it waits.
	HeartbeatPoll = time.Second
)
