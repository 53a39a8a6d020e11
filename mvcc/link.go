package mvcc

import (
	"cmp"
	"fmt"

	"flotilla"
	"flotilla/internal/link/linkwire"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/state"
)

// A keyspace can follow a source, which is an etcd or another keyspace, by replaying its revisions.
// The link is the part of the state that says so, and how far a switch to this keyspace has come
// (package linkwire).
//
// A keyspace that follows a source must stay equal to it. What a node believes about the link may
// be out of date, so the machine itself refuses whatever would make the two differ, in the order of
// the log. No command creates a link: a keyspace gets it with its first state, and so never takes a
// client's write before it is linked.

// Link returns the keyspace's link from memory. It is exported for flotilla's own packages.
func (m *Machine) Link() linkwire.Link { return m.view.Load().currentLink() }

// Fenced reports from memory whether another keyspace has taken over from this one. It is exported
// for flotilla's own packages.
func (m *Machine) Fenced() bool { return m.view.Load().Fenced() }

// Corrupt reports from memory whether the alarm CORRUPT is raised, also as a fence. It is exported
// for flotilla's own packages.
func (m *Machine) Corrupt() bool { return m.view.Load().alarmed(alarmCorrupt) }

func (h *head) currentLink() linkwire.Link {
	if h.link == nil {
		return linkwire.Link{}
	}
	return *h.link
}

func (h *head) setLink(l linkwire.Link) {
	h.Link, h.link = string(l.Append(nil)), nil
	if l.State != linkwire.None {
		h.link = &l
	}
}

// decodeLink completes a head that was read from a file or a snapshot.
func (h *head) decodeLink() error {
	l, err := linkwire.Read([]byte(h.Link))
	if err != nil {
		return fmt.Errorf("%w: malformed link", state.ErrInvalid)
	}
	h.setLink(l)
	return nil
}

// linkRefusal returns why a linked keyspace cannot serve a client without its source, or nil if
// it can.
func (h *head) linkRefusal() error {
	switch h.link.State {
	case linkwire.Switched:
		return nil
	case linkwire.Copying:
		return mvccwire.ErrCopying
	case linkwire.Diverged:
		return mvccwire.ErrDiverged
	}
	return mvccwire.ErrFollowing
}

// checkLinkedCommand refuses the commands that only the source may carry out.
func (h *head) checkLinkedCommand(op mvccwire.Op, message []byte) error {
	switch {
	case h.link == nil:
		// A keyspace without a link refuses nothing.
	case op == mvccwire.OpAuth:
		return mvccwire.ErrUsersLinked
	case isClientWrite(op, message) || op == mvccwire.OpCompact || op == mvccwire.OpLeaseExpire:
		return h.linkRefusal()
	}
	return nil
}

// checkLinkedQuery refuses a query to which the source might give a newer answer. A query passes if
// it allows a stale answer, or if it carries a barrier that the keyspace has reached. A barrier is
// the source's revision at the time of the query.
func (h *head) checkLinkedQuery(op mvccwire.Op, message []byte) error {
	if h.link == nil || !h.link.Follows() {
		return nil
	}
	var allowsStale bool
	switch op {
	case mvccwire.OpRange, mvccwire.OpRangeChunk, mvccwire.OpTxn:
		traits, err := Check(mvccwire.Request(op, message), MaxTxnOps)
		if err != nil {
			return err
		}
		allowsStale = traits.Serializable
	case mvccwire.OpLeaseInfo, mvccwire.OpLeases:
		allowsStale = !h.link.Forward // a standby has no other way to show its leases
	case mvccwire.OpMayRenew:
		if h.Retired {
			return mvccwire.ErrRetired
		}
		return h.linkRefusal()
	default:
		return nil
	}

	switch barrier, inspects := linkwire.ReadBarrier(message); {
	case inspects: // the link's own query
	case !h.link.Replays() || barrier == 0 && !allowsStale:
		// The link is not replaying the source, or the query needs a current answer and has no
		// barrier.
		return h.linkRefusal()
	case barrier > h.Revision:
		return mvccwire.ErrBehindSource
	}
	return nil
}

// linkCommand carries out OpLink or OpReplay.
func (d *draft) linkCommand(c flotilla.Command) error {
	op, message := split(c.Data)
	var ints [linkwire.ItemTerm + 1]int64
	var blobs [linkwire.ItemAmend + 1][]byte
	if err := mvccwire.Decode(message, ints[:], blobs[:]); err != nil {
		return err
	}

	switch term := flotilla.Term(ints[linkwire.ItemTerm]); {
	case term != 0 && term != c.Term:
		// The command was meant for another term, so its proposer no longer runs the link.
		return mvccwire.ErrLinkChanged
	case op == mvccwire.OpReplay && blobs[linkwire.ItemAmend] != nil:
		// An amendment is a transaction that the link does not refuse. File.Rescue makes them.
		d.exact = false
		return d.writeKeys(mvccwire.OpTxn, blobs[linkwire.ItemAmend])
	case op == mvccwire.OpReplay:
		return d.replay(message)
	}

	// OpLink asks for a transition. Its response is the link as it is afterwards.
	change, err := linkwire.ReadChange(message)
	if err == nil {
		err = d.changeLink(change)
	}
	d.out = append(d.out, d.Link...)
	return err
}

// changeLink makes one transition of the link.
func (d *draft) changeLink(c linkwire.Change) error {
	before := d.currentLink()
	next, err := before.After(c, d.Revision)
	// These steps move the keyspace towards taking writes in place of its source.
	takesOver := next.State != before.State &&
		(c.Step == linkwire.Begin || c.Step == linkwire.Commit || c.Step == linkwire.Promote)
	switch {
	case err != nil:
		return err
	case !takesOver:
	case d.Retired:
		// A retired or corrupt keyspace must not take over, because neither it nor the source would
		// take writes afterwards.
		return mvccwire.ErrRetired
	case d.alarmed(alarmCorrupt):
		return mvccwire.ErrCorrupt
	case c.Step == linkwire.Promote:
		// Skip revisions, because the source may have made some that never arrived here.
		if err := d.bump(c.Bump); err != nil {
			return err
		}
	}

	d.setLink(next)
	// Once the replay has ended, the staged parts of a large revision will never be completed.
	if d.link != nil && !next.Replays() {
		d.dropParts()
	}
	return nil
}

// answerMayWrite answers OpMayWrite, which asks whether a request may be forwarded to the source.
// It checks the rights of the caller that the request names, or else those of the query's
// own caller.
func (d *draft) answerMayWrite(message []byte) error {
	var b [linkwire.MayWriteCommand + 1][]byte
	err := mvccwire.Decode(message, nil, b[:])
	op, request := split(b[linkwire.MayWriteCommand])
	if _, _, found := mvccwire.CutCaller(request); found && !d.caller.limited {
		err = cmp.Or(err, d.identify(op, request))
	}

	switch {
	case err != nil:
		return err
	case d.Retired:
		return mvccwire.ErrRetired
	case d.link != nil && d.link.Follows() && !d.link.Replays():
		// The keyspace has not taken over, but is not replaying its source either.
		return d.linkRefusal()
	case d.alarmed(alarmCorrupt) && isCommand(op) && op != mvccwire.OpLeaseRenew:
		return mvccwire.ErrCorrupt
	}
	d.out = append(d.out, d.Link...)
	return d.permitRequest(op, request)
}

// permitRequest checks the form of a request that can be forwarded, and the caller's rights to all
// of it.
func (d *draft) permitRequest(op mvccwire.Op, message []byte) error {
	switch op {
	case mvccwire.OpPut:
		p, err := parsePut(message)
		return cmp.Or(err, d.permitPut(&p))
	case mvccwire.OpDeleteRange:
		r, err := parseDelete(message)
		return cmp.Or(err, d.permitDelete(&r))
	case mvccwire.OpTxn:
		t, err := parseTxn(message, MaxTxnOps)
		if err != nil {
			return err
		}
		return d.permitTxn(&t)
	case mvccwire.OpCompact, mvccwire.OpLeaseGrant, mvccwire.OpLeaseRevoke, mvccwire.OpLeaseRenew,
		mvccwire.OpLeaseInfo, mvccwire.OpLeases:
		n, err := parseNumbers(message)
		return cmp.Or(err, d.permitOther(op, n))
	}
	return mvccwire.ErrMalformed
}
