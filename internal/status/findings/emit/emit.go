// Package emit makes the findings of a status from their kinds. It is apart from package findings,
// which client/protocol imports.
package emit

import (
	"flotilla/client/protocol"
	"flotilla/internal/status/findings"
	"flotilla/raft/wire"
)

// Finding returns a finding about the cluster. text says what is wrong, and next what to do
// about it.
func Finding(kind *findings.Kind, text, next string) protocol.Finding {
	return OnNode(wire.NoNode, kind, text, next)
}

// OnNode returns a finding about one node.
func OnNode(node wire.NodeID, kind *findings.Kind, text, next string) protocol.Finding {
	return protocol.Finding{Level: kind.Level, Code: kind.Code, Text: text, Next: next, Node: node}
}
