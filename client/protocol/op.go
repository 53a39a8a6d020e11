package protocol

import "flotilla/internal/admin/ops"

// Op returns the row of an administrative request in the table of package ops, and nil for any
// other request. The client and the server both call it, so they agree on the row.
func (q *Request) Op() *ops.Op {
	switch q.Kind {
	case KindAdmin:
		return ops.Admin(uint8(q.Admin.Op))
	case KindKeyspace:
		return ops.Keyspace(uint8(q.Keyspace.Op))
	case KindCommand:
		return ops.Named(q.Command)
	}
	return nil
}
