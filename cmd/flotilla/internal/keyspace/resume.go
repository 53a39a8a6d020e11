package keyspace

import (
	"time"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/format/stage"
)

// slowestCopy is the rate, in bytes a second, at which a resumption is given time for its copy.
const slowestCopy = 1 << 20

// resumeSetAside resumes k, a keyspace that is set aside, and notes in r what has become of it.
// That takes a copy, so it gets more time than --timeout.
func resumeSetAside(c connect.Connection, k protocol.KeyspaceStatus, r *result) error {
	c.Timeout += time.Duration(k.SizeBytes/slowestCopy) * time.Second
	ctx, cancel := c.OperationContext()
	defer cancel()
	if err := c.SetKeyspaceSuspended(ctx, k.Name, false); err != nil {
		return err
	}

	r.KeptAs = r.Name
	if at, ownName := serving.StageOf(k); at == stage.Deleting {
		r.Warning = "this has taken back the deletion of " + ownName + ": its keys stay in " + r.Name
	}
	return nil
}
