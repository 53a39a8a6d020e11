package restore

import (
	"io"

	"flotilla/internal/admin/revisions"
	"flotilla/internal/format/kvwire"
)

// raiseKV returns the state of a group of the default kind. If that is a group of kv, its revision
// is raised as that of a keyspace is. The state of a program's own machine stays as it is.
func (b *builder) raiseKV(from io.Reader) (io.Reader, error) {
	state, whole, err := kvwire.ReadState(from)
	if state == nil {
		return whole, err
	}
	state.Revision = kvwire.Revision(revisions.Fresh(int64(state.Revision), b.bumpTime))
	return state.Reader(), nil
}
