package backup

import (
	"time"

	"flotilla/internal/admin/heartbeat"
)

// The nodes keep these intervals, and readers rely on them to judge what a folder should contain.
const (
	// shipInterval is the time between two uploads of a node. If all nodes are lost, the writes of
	// about this much time are lost with them.
	shipInterval = 5 * time.Second
	// idleAuditInterval is how often the folder is audited while the nodes upload nothing.
	idleAuditInterval = 24 * time.Hour

	// heartbeatInterval is the time between two beats. A heartbeat that has not advanced for
	// heartbeatLapse has stopped.
	heartbeatInterval = time.Duration(heartbeat.Interval) * time.Millisecond
	heartbeatLapse    = time.Duration(heartbeat.Lapse) * time.Millisecond
	// heartbeatPoll is how often a node checks whether a beat is due, and how often a node or a
	// reader reads a heartbeat for which it waits.
	heartbeatPoll = time.Second
)
