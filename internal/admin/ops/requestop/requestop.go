// Package requestop finds the row of package ops for a request of the client protocol, so that the
// client and the server use the same one. Package ops cannot do that itself, because package
// protocol imports it.
package requestop

import (
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
)

// Of returns the row of an administrative request, and nil for any other request.
func Of(q *protocol.Request) *ops.Op {
	switch q.Kind {
	case protocol.KindAdmin:
		return ops.Admin(uint8(q.Admin.Op))
	case protocol.KindKeyspace:
		return ops.Keyspace(uint8(q.Keyspace.Op))
	case protocol.KindCommand:
		return ops.Named(q.Command)
	}
	return nil
}
