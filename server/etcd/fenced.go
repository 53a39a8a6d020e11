package etcd

import (
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/link/source"
)

// A keyspace here may be the source of a keyspace in another cluster, which follows it through a
// link. Before that keyspace takes over the writes, its link fences the source by raising the alarm
// CORRUPT. From then on, the other keyspace takes the writes and renews the leases. So a fenced
// keyspace refuses writes, and also every query whose answer a client would take as up to date
// (mvcc/fence.go). This file has the exceptions for the link itself.

// isLink reports whether the caller says that it is a link. Any client may say so; all that it
// gains is answers that may be out of date.
func (c *call) isLink() bool { return metadataValue(c.ctx, source.LinkHeader) != "" }

// readsForItself reports whether the caller is a link, and does not pass the answer on to clients.
func (c *call) readsForItself() bool {
	return c.isLink() && metadataValue(c.ctx, source.LinkHeader) != source.ForClients
}

// readDespiteFence calls ask for a linearizable query. If the fence refuses a link's own query, it
// asks again with the query marked by linkwire.Inspect, which passes the fence. The link needs that
// because it still has to copy and compare the last keys and leases.
func (c *call) readDespiteFence(query []byte, ask func(query []byte) ([]byte, error)) ([]byte, error) {
	answer, err := ask(query)
	if err == nil && len(answer) > 0 && mvccwire.Refusal(answer[0]) == mvccwire.ErrCorrupt && c.readsForItself() {
		return ask(linkwire.Inspect(query))
	}
	return answer, err
}

// alarm serves etcd's Alarm. The response to a link gets an extra field, which promises that a
// fence stops the renewal of leases here.
func (c *call) alarm(request []byte) (encoded, error) {
	response, err := c.serveOp(mvccwire.OpAlarm, request)
	if err == nil && c.isLink() {
		response = append(response, mvccwire.AppendBool(nil, source.StopsRenewalsField, true))
	}
	return response, err
}
