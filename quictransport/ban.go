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
	// The transport accepts no connection from a banned node. There are two kinds of ban. A node is
	// removed if it has been taken out of the cluster (RemovePeer). It is shut out if group 0 has
	// lost its quorum and was recovered without that node (ShutOut).
	//
	// A connection of a banned node is closed with a CloseError, which has a Reason and a text. The
	// text also lists all nodes that are banned for the same reason, and the banned node reads that
	// list with Event.Banned.
	//
	// bannedLabel precedes the list in the text. The list has to be in the text, because QUIC
	// closes a connection with only a code and a text. Released nodes look for this label, so it
	// must never change.
	bannedLabel = "; refused are nodes "
	// maxBannedNamed bounds that list, because the text must fit into one packet. A longer list is
	// cut down to the highest ids.
	maxBannedNamed = 32
)

// RemovePeer bans a node that was removed from the cluster, and stops dialling it. Its current and
// future connections are closed with ReasonRemoved. At most maxRemoved such nodes are remembered.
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
	p.updateDetoursLocked()
	p.stopDialing()
	p.disconnect(t.removedErrorLocked(id))
	t.forgetIfUnusedLocked(p)
}

// ShutOut adds ids to the nodes that are shut out. Their current and future connections are closed
// with ReasonShutOut. Nothing undoes it.
func (t *Transport) ShutOut(ids []wire.NodeID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.shutOut = slices.Compact(slices.Sorted(slices.Values(slices.Concat(t.shutOut, ids))))
	for _, id := range ids {
		if p := t.peers[id]; p != nil {
			p.updateDetoursLocked()
			p.disconnect(t.banErrorLocked(id))
		}
	}
}

// GiveUp sets the data directories that a recovery has given up. Their current and future
// connections are closed with ReasonGivenUp, whatever their catalogs say. Their nodes are not
// banned, and may connect from other directories. The caller must not change the list afterwards.
func (t *Transport) GiveUp(directories []wire.Directory) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.givenUp = directories
	for id, p := range t.peers {
		if p.conn == nil {
			continue // validateLocked refuses a connection that is still in its handshake
		}
		if refusal := t.givenUpErrorLocked(id, p.conn.peerPreface.Generation); refusal != nil {
			p.conn.fail(refusal.Reason, refusal.Text)
		}
	}
}

// givenUpError returns the error with which to close a connection from a directory of node id if
// that directory was given up, and otherwise nil.
func (t *Transport) givenUpError(id wire.NodeID, generation wire.Generation) *CloseError {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.givenUpErrorLocked(id, generation)
}

func (t *Transport) givenUpErrorLocked(id wire.NodeID, generation wire.Generation) *CloseError {
	if !slices.Contains(t.givenUp, wire.Directory{Node: id, Generation: generation}) {
		return nil
	}
	return &CloseError{
		Reason: ReasonGivenUp,
		Text:   fmt.Sprintf("the cluster has continued without that data directory of node %d", id),
	}
}

// banError returns the error with which to close a connection of node id if it is banned, and
// otherwise nil.
func (t *Transport) banError(id wire.NodeID) *CloseError {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.banErrorLocked(id)
}

func (t *Transport) banErrorLocked(id wire.NodeID) *CloseError {
	switch {
	case slices.Contains(t.shutOut, id):
		return &CloseError{
			Reason: ReasonShutOut,
			Text:   "group 0 was recovered without that node" + bannedText(t.shutOut),
		}
	case t.removed[id]:
		return t.removedErrorLocked(id)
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

// refuseRevoked returns the error with which to close a node's connection if its certificate is
// revoked, and otherwise nil. That is no ban: the node is accepted again when it shows another
// certificate.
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

// removedErrorLocked returns the error with which to close a connection of the removed node id.
func (t *Transport) removedErrorLocked(id wire.NodeID) *CloseError {
	text := fmt.Sprintf("node %d was removed from the cluster", id)
	return &CloseError{Reason: ReasonRemoved, Text: text + bannedText(slices.Sorted(maps.Keys(t.removed)))}
}

// bannedText returns the list of nodes that ends the text of a ban, as in "; refused are nodes
// 4,7".
func bannedText(sorted []wire.NodeID) string {
	var words []string
	for _, id := range sorted[max(0, len(sorted)-maxBannedNamed):] {
		words = append(words, strconv.FormatUint(uint64(id), 10))
	}
	return bannedLabel + strings.Join(words, ",")
}

// Banned returns the nodes that the peer has banned, if e reports that the peer has closed the
// connection with ReasonShutOut or ReasonRemoved (see Said). The list has only nodes that are
// banned for that same reason, and may be incomplete. For any other event, Banned returns nil.
func (e Event) Banned() (ids []wire.NodeID) {
	closed, ok := errors.AsType[*CloseError](e.Err)
	if !ok || (e.Said() != ReasonShutOut && e.Said() != ReasonRemoved) {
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
