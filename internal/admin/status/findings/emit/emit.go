// Package emit builds the findings that a cluster's status reports. A finding has a text for
// people, a next step that advises the operator, and facts (findings.Facts). The facts are its
// machine-readable part, by which programs compare findings without parsing the text.
//
// This code is kept out of package findings because it imports client/protocol, which itself
// imports findings.
package emit

import (
	"crypto/sha256"
	"encoding/binary"
	"hash/crc32"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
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

// About returns a finding about the given node, for a problem that another node has noticed.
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

// DropStaleFacts clears the facts of each finding whose text or next step has been edited since the
// facts were made. A program that embeds flotilla may have edited a finding to hide something,
// which the facts would still show.
func DropStaleFacts(found []protocol.Finding) {
	for i := range found {
		if f := &found[i]; f.Facts.Wording != wordingOf(f) {
			f.Facts = findings.Facts{}
		}
	}
}

// wordingOf returns a checksum of the text and the next step of f. SetNext stores it in the facts,
// so that DropStaleFacts can detect a later edit.
func wordingOf(f *protocol.Finding) uint32 {
	return crc32.ChecksumIEEE([]byte(f.Text + "\x00" + f.Next))
}
