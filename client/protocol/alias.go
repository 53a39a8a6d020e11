package protocol

import "flotilla/kv/kvwire"

// Types shared with the key-value machine. Package [kvwire] describes them.
type (
	Revision     = kvwire.Revision
	SessionID    = kvwire.SessionID
	Sequence     = kvwire.Sequence
	Precondition = kvwire.Precondition
	Item         = kvwire.Item
	Outcome      = kvwire.Outcome
)

// Constants shared with the key-value machine. Package [kvwire] describes them.
const (
	NoSession     = kvwire.NoSession
	MaxKeyBytes   = kvwire.MaxKeyBytes
	MaxValueBytes = kvwire.MaxValueBytes
	MaxPageItems  = kvwire.MaxPageItems

	OutcomeOK             = kvwire.OK
	OutcomeConflict       = kvwire.Conflict
	OutcomeNotFound       = kvwire.NotFound
	OutcomeSessionExpired = kvwire.SessionExpired
	OutcomeAcknowledged   = kvwire.Acknowledged
	OutcomeWindow         = kvwire.Window
	OutcomeInvalid        = kvwire.Invalid
)

// AtRevision requires that the key's revision is r. If r is 0, the key must not exist.
func AtRevision(r Revision) Precondition { return kvwire.AtRevision(r) }
