package kv

import "flotilla/internal/format/kvwire"

// Types shared with the client protocol. Package [kvwire] describes them.
type (
	Revision     = kvwire.Revision
	SessionID    = kvwire.SessionID
	Sequence     = kvwire.Sequence
	Precondition = kvwire.Precondition
	Item         = kvwire.Item
	Status       = kvwire.Outcome
)

// Constants shared with the client protocol. Package [kvwire] describes them.
const (
	NoSession     = kvwire.NoSession
	MaxKeyBytes   = kvwire.MaxKeyBytes
	MaxValueBytes = kvwire.MaxValueBytes
	MaxPageItems  = kvwire.MaxPageItems

	StatusOK             = kvwire.OK
	StatusConflict       = kvwire.Conflict
	StatusNotFound       = kvwire.NotFound
	StatusSessionExpired = kvwire.SessionExpired
	StatusAcknowledged   = kvwire.Acknowledged
	StatusWindow         = kvwire.Window
	StatusInvalid        = kvwire.Invalid
)

// AtRevision requires that the key's revision is r. If r is 0, the key must not exist.
func AtRevision(r Revision) Precondition { return kvwire.AtRevision(r) }
