package etcd

import (
	"flotilla/internal/format/level"
	"flotilla/internal/link/linkwire"
	"flotilla/internal/link/source"
	"flotilla/mvcc/mvccwire"
)

// This file serves the link that fences a keyspace here. Once it has, the machine confirms no lease
// to a client (mvcc/fence.go).

// isLink reports whether the caller says that it is a link. Any client may say so, and only gets
// answers that may be out of date.
func (c *call) isLink() bool { return incoming(c.ctx, source.LinkHeader) != "" }

// readDespiteFence calls ask for a linearizable query, and lets a link read what the fence hides:
// it still has to copy the leases.
func (c *call) readDespiteFence(query []byte, ask func(query []byte) ([]byte, error)) ([]byte, error) {
	answer, err := ask(query)
	if err == nil && len(answer) > 0 && mvccwire.Refusal(answer[0]) == mvccwire.ErrCorrupt && c.isLink() {
		return ask(linkwire.Inspect(query))
	}
	return answer, err
}

// alarm serves etcd's Alarm. It tells a link once no node can be of version 0.4, which acknowledges
// keep-alives under a fence.
func (c *call) alarm(request []byte) (encoded, error) {
	response, err := c.serveOp(mvccwire.OpAlarm, request)
	if err == nil && c.isLink() && c.server.host.View().Level() >= level.Version05 {
		response = append(response, mvccwire.AppendBool(nil, source.StopsRenewalsField, true))
	}
	return response, err
}
