package quictransport

import (
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/quic-go/quic-go"

	"flotilla/raft/wire"
)

const (
	// A node is banned if it was removed from the cluster, or shut out by a recovery of group 0.
	// Its connections are closed with a text that also lists the other nodes banned for the same
	// reason, and Event.Banned reads that list.
	//
	// bannedLabel precedes the list in the text. QUIC closes a connection with only a code and a
	// text, and released nodes look for this label, so it never changes. Release 0.4 sends no list,
	// and shows a list that it receives as ordinary text.
	bannedLabel = "; refused are nodes "
	// maxBannedNamed bounds that list, because the text must fit into one packet. A longer list is
	// cut down to the highest ids.
	maxBannedNamed = 32
)

// RemovePeer forgets a node. Its current and future connections are closed with ReasonRemoved.
func (t *Transport) RemovePeer(id wire.NodeID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.removed) < maxRemoved {
		t.removed[id] = true
	}
	p := t.peers[id]
	if p == nil {
		return
	}
	p.addr = ""
	p.stop()
	p.disconnect(t.removalLocked(id))
	t.forgetIfUnusedLocked(p)
}

// ShutOut bans more nodes. Their current and future connections are closed with ReasonShutOut.
// Nothing undoes it.
func (t *Transport) ShutOut(ids []wire.NodeID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.shutOut = slices.Compact(slices.Sorted(slices.Values(slices.Concat(t.shutOut, ids))))
	for _, id := range ids {
		if p := t.peers[id]; p != nil {
			p.disconnect(t.banLocked(id))
		}
	}
}

// ban returns the refusal of a node that is shut out or removed, and nil for any other.
func (t *Transport) ban(id wire.NodeID) *CloseError {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.banLocked(id)
}

func (t *Transport) banLocked(id wire.NodeID) *CloseError {
	switch {
	case slices.Contains(t.shutOut, id):
		return &CloseError{
			Reason: ReasonShutOut,
			Text:   "group 0 was recovered without that node" + bannedText(t.shutOut),
		}
	case t.removed[id]:
		return t.removalLocked(id)
	}
	return nil
}

// certificateOf returns the certificate that the other side of qc has shown, or nil.
func certificateOf(qc *quic.Conn) *x509.Certificate {
	if chain := qc.ConnectionState().TLS.PeerCertificates; len(chain) > 0 {
		return chain[0]
	}
	return nil
}

// refuseRevoked returns the refusal of a node whose certificate is revoked, and nil for any other.
// Unlike a ban, this refusal ends when the node shows another certificate.
func (t *Transport) refuseRevoked(node wire.NodeID, certificate *x509.Certificate) *CloseError {
	if certificate == nil || t.cfg.Revoked == nil {
		return nil
	}
	err := t.cfg.Revoked(certificate)
	if err == nil {
		return nil
	}
	return &CloseError{
		Reason: ReasonIdentity,
		Text:   fmt.Sprintf("node %d: %v: issue a new one with 'flotilla cert node'", node, err),
	}
}

func (t *Transport) removalLocked(id wire.NodeID) *CloseError {
	text := fmt.Sprintf("node %d was removed from the cluster", id)
	return &CloseError{Reason: ReasonRemoved, Text: text + bannedText(slices.Sorted(maps.Keys(t.removed)))}
}

func bannedText(sorted []wire.NodeID) string {
	var words []string
	for _, id := range sorted[max(0, len(sorted)-maxBannedNamed):] {
		words = append(words, strconv.FormatUint(uint64(id), 10))
	}
	return bannedLabel + strings.Join(words, ",")
}

// Banned applies to an event in which the peer has closed the connection with ReasonShutOut or
// ReasonRemoved. It returns the nodes that the peer refuses for that reason. The list may lack
// some. For any other event, Banned returns nil.
func (e Event) Banned() (ids []wire.NodeID) {
	closed, ok := errors.AsType[*CloseError](e.Err)
	if !ok || e.Said() != ReasonShutOut && e.Said() != ReasonRemoved {
		return nil
	}
	_, list, _ := strings.Cut(closed.Text, bannedLabel)
	for word := range strings.SplitSeq(list, ",") {
		if id, err := strconv.ParseUint(word, 10, 63); err == nil {
			ids = append(ids, wire.NodeID(id))
		}
	}
	return ids
}
