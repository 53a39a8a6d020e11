// Package emit makes the findings of a status from their kinds, and compares them by their facts.
// It is apart from package findings, which client/protocol imports.
package emit

import (
	"crypto/sha256"
	"encoding/binary"
	"hash/crc32"

	"flotilla/client/protocol"
	"flotilla/internal/status/findings"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// Finding returns a finding about the cluster. text says what is wrong, and next what to do
// about it.
//
// The finding's ID is a hash of the name of next and of the values that were formatted into text.
// Two findings of one kind with the same ID count as the same finding, however they are worded.
func Finding(kind *findings.Kind, text phrase.Phrase, next phrase.Step) protocol.Finding {
	digest := sha256.Sum256([]byte(next.Name + "\x00" + text.Values))
	f := protocol.Finding{Level: kind.Level, Code: kind.Code, Text: text.Long}
	// Set the lowest bit, because an ID of 0 means that a finding has no facts.
	f.Facts.ID = binary.BigEndian.Uint64(digest[:]) | 1
	f.Facts.Detail = text.Detail
	if text.Short != text.Long {
		f.Facts.Short = text.Short
	}
	SetNext(&f, next)
	return f
}

// OnNode returns a finding of a node about itself.
func OnNode(node wire.NodeID, kind *findings.Kind, text phrase.Phrase, next phrase.Step) protocol.Finding {
	f := Finding(kind, text, next)
	f.Node = node
	return f
}

// About returns a finding about a node that another node has made.
func About(node wire.NodeID, kind *findings.Kind, text phrase.Phrase, next phrase.Step) protocol.Finding {
	f := Finding(kind, text, next)
	f.Facts.Subject = node
	return f
}

// SetNext replaces the next step of f.
func SetNext(f *protocol.Finding, next phrase.Step) {
	f.Next = next.String()
	f.Facts.Step = next.Name
	f.Facts.Target = next.Target
	f.Facts.Wording = wordingOf(f)
}

// DropStaleFacts takes the facts from each finding whose text or next step has been edited. An
// embedder may have hidden something there that the facts would still show.
func DropStaleFacts(found []protocol.Finding) {
	for i := range found {
		if f := &found[i]; f.Facts.Wording != wordingOf(f) {
			f.Facts = findings.Facts{}
		}
	}
}

func wordingOf(f *protocol.Finding) uint32 {
	return crc32.ChecksumIEEE([]byte(f.Text + "\x00" + f.Next))
}
