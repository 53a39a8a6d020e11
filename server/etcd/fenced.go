package etcd

import (
	"flotilla/internal/format/level"
	"flotilla/internal/link/linkwire"
	"flotilla/internal/link/source"
	"flotilla/mvcc/mvccwire"
)

// A keyspace here may be the source of a keyspace in another cluster, which follows it through a
// link. Before that keyspace takes over the writes, its link fences the source by raising the alarm
// CORRUPT. A fenced machine confirms no lease to a client (mvcc/fence.go). This file has the
// exceptions for the link itself.

// isLink reports whether the caller says that it is a link. Any client may say so; all that it
// gains is answers that may be out of date.
func (c *call) isLink() bool { return incoming(c.ctx, source.LinkHeader) != "" }

// readDespiteFence calls ask for a linearizable query. If the fence refuses the query of a link, it
// asks again in a way that passes the fence, because the link still has to copy the leases.
func (c *call) readDespiteFence(query []byte, ask func(query []byte) ([]byte, error)) ([]byte, error) {
	answer, err := ask(query)
	if err == nil && len(answer) > 0 && mvccwire.Refusal(answer[0]) == mvccwire.ErrCorrupt && c.isLink() {
		return ask(linkwire.Inspect(query))
	}
	return answer, err
}

// alarm serves etcd's Alarm. The response to a link also says that a fence stops the renewal of
// leases here. It says so only once no node can be of version 0.4, which acknowledges keep-alives
// under a fence.
func (c *call) alarm(request []byte) (encoded, error) {
	response, err := c.serveOp(mvccwire.OpAlarm, request)
	if err == nil && c.isLink() && c.server.host.View().Level() >= level.Version05 {
		response = append(response, mvccwire.AppendBool(nil, source.StopsRenewalsField, true))
	}
	return response, err
}
