package emit

import (
	"cmp"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

// Same reports whether two findings report the same thing.
//
// A finding's Text describes the problem for people, and Next says what to do. Its Facts say the
// same in fields, for programs. A finding that an embedder has made has no facts. If either finding
// lacks them, Same compares the texts.
func Same(a, b protocol.Finding) bool {
	if a.Facts.Known() && b.Facts.Known() {
		return a.Code == b.Code && a.Facts.ID == b.Facts.ID
	}
	return a.Text == b.Text
}

// SameStep reports whether two findings have the same code and advise the same next step. If either
// lacks facts, it compares the texts of the advice.
func SameStep(a, b protocol.Finding) bool {
	if a.Code != b.Code {
		return false
	}
	if a.Facts.Known() && b.Facts.Known() {
		return a.Facts.Step == b.Facts.Step && a.Facts.Target == b.Facts.Target
	}
	return a.Next == b.Next
}

// Subject returns the node that f is about, or wire.NoNode.
func Subject(f protocol.Finding) wire.NodeID { return cmp.Or(f.Node, f.Facts.Subject) }
