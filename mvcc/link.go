package mvcc

import (
	"cmp"
	"fmt"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
)

// A keyspace can follow a source, which is an etcd or another keyspace, by replaying its revisions.
// It may forward its clients' writes to the source meanwhile. In a switch, it takes over: it fences
// the source, which closes that for writes, and then takes writes itself. The link is the part of
// the keyspace's state that records all this (package linkwire). It has one of these states:
//   - Copying: the keyspace is empty, and awaits its first copy of the source.
//   - Following and Switching: the keyspace replays the source's changes. Link.Replays is true.
//   - Diverged: the copy differs from the source, and is not to be trusted.
//   - Switched: the keyspace has taken over. In all other states Link.Follows is true.
//
// A keyspace that follows a source must stay equal to it. What a node believes about the link may
// be out of date, so the state machine itself refuses whatever would make the two differ, in the
// order of the log. No command creates a link: a keyspace gets it with its first state, and so
// never takes a client's write before it is linked.
//
// The link lives in the head, which is the part of the state that is always in memory. head.Link is
// its encoding, and head.link the decoded form, or nil without a link. A draft is the working copy
// of the state on which a command or query runs, and d.out collects the response. A keyspace is
// Retired once a restore has given its name to another keyspace.

// Link returns the keyspace's link. Like Fenced and Corrupt, it reads the local replica's state,
// which may be out of date. It is exported for flotilla's own packages.
func (m *Machine) Link() linkwire.Link { return m.view.Load().shownLink() }

// Fenced reports whether another keyspace has taken over from this one. It is exported for
// flotilla's own packages.
func (m *Machine) Fenced() bool { return m.view.Load().Fenced() }

// Corrupt reports whether etcd's alarm CORRUPT is raised. Another keyspace also raises that alarm
// to fence this one. It is exported for flotilla's own packages.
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

// decodeLink sets h.link from h.Link, in a head that was read from a file or a snapshot.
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
		// Users and roles come from the source, even after the switch, until the link is removed.
		return mvccwire.ErrUsersLinked
	case isClientWrite(op, message) || op == mvccwire.OpCompact || op == mvccwire.OpLeaseExpire:
		return h.linkRefusal()
	}
	return nil
}

// checkLinkedQuery refuses a query to which the source might give a newer answer. A query passes if
// it allows a stale answer, or if it carries a barrier that the keyspace has reached. A barrier is
// the revision that the source had when the query was made. It is 0 if the query has none.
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
		// Without forwarding, the source cannot be asked about leases, so a stale answer is the
		// only one to be had.
		allowsStale = !h.link.Forward
	case mvccwire.OpMayRenew:
		// This query asks whether a lease may be renewed, and is refused as the renewal would be.
		return h.linkRefusal()
	default:
		return nil
	}

	return h.checkBarrier(message, allowsStale)
}

// checkBarrier is the part of checkLinkedQuery that looks at the query's barrier.
func (h *head) checkBarrier(message []byte, allowsStale bool) error {
	barrier, inspects := linkwire.ReadBarrier(message)
	lacksBarrier := barrier == 0 && !allowsStale
	switch {
	case inspects:
		// The query was marked by linkwire.Inspect, which asks for an answer in any state of
		// the link.
	case !h.link.Replays() || lacksBarrier:
		return h.linkRefusal()
	case barrier > h.Revision:
		return mvccwire.ErrBehindSource
	}
	return nil
}

// linkCommand carries out OpLink, which changes the state of the link, or OpReplay, which applies
// changes of the source.
func (d *draft) linkCommand(c flotilla.Command) error {
	op, message := split(c.Data)
	// Decode stores each field of the message at its field number.
	var ints [linkwire.ItemTerm + 1]int64
	var blobs [linkwire.ItemAmend + 1][]byte
	if err := mvccwire.Decode(message, ints[:], blobs[:]); err != nil {
		return err
	}

	switch term := flotilla.Term(ints[linkwire.ItemTerm]); {
	case term != 0 && term != c.Term:
		// The proposer has tied the command to the Raft term in which it led, but the command was
		// appended in another term. So it comes from a deposed leader, which must not change the
		// link any more.
		return mvccwire.ErrLinkChanged
	case op == mvccwire.OpReplay && blobs[linkwire.ItemAmend] != nil:
		// This is an amendment: a transaction that File.Rescue makes when it rebuilds a damaged
		// file. It runs whatever the state of the link. Clear d.exact, which would check the quota
		// again after each put.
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
	if err != nil {
		return err
	}
	// Begin starts a switch, Commit completes it, and Promote switches without the source.
	isTakeoverStep := c.Step == linkwire.Begin || c.Step == linkwire.Commit || c.Step == linkwire.Promote
	if isTakeoverStep && next.State != before.State {
		if err := d.prepareTakeover(c); err != nil {
			return err
		}
	}

	d.setLink(next)
	// A revision that is too large for one command is replayed in parts, which are stored until the
	// last has arrived. If the link has stopped replaying, the rest will never come.
	if d.link != nil && !next.Replays() {
		d.dropParts()
	}
	return nil
}

// prepareTakeover comes before a step that moves the keyspace towards taking writes in place of its
// source. It refuses the step in a retired or corrupt keyspace, because neither that nor the source
// would take writes afterwards.
func (d *draft) prepareTakeover(c linkwire.Change) error {
	if d.Retired {
		return mvccwire.ErrRetired
	}
	if d.alarmed(alarmCorrupt) {
		return mvccwire.ErrCorrupt
	}
	if c.Step == linkwire.Promote {
		// The source may have made revisions that never arrived here, and their numbers must not be
		// used again.
		return d.bump(c.Bump)
	}
	return nil
}

// answerMayWrite answers OpMayWrite, which asks whether a client's request may be forwarded to the
// source. The query wraps that request, and the response is the link.
func (d *draft) answerMayWrite(message []byte) error {
	var b [linkwire.MayWriteCommand + 1][]byte
	err := mvccwire.Decode(message, nil, b[:])
	op, request := split(b[linkwire.MayWriteCommand])
	// Both the query and the request inside it can name a caller. Normally the rights of the
	// request's caller are checked, so identify makes that one d.caller. But if the query's own
	// caller has limited rights, it stays d.caller, since it must not gain rights by naming
	// another.
	if _, _, found := mvccwire.CutCaller(request); found && !d.caller.limited {
		err = cmp.Or(err, d.identify(op, request))
	}

	switch {
	case err != nil:
		return err
	case d.link != nil && d.link.Follows() && !d.link.Replays():
		// The keyspace has not taken over, but is not replaying its source either.
		return d.linkRefusal()
	case d.alarmed(alarmCorrupt) && isCommand(op) && op != mvccwire.OpLeaseRenew:
		// The alarm stops all writes except the renewals of leases.
		return mvccwire.ErrCorrupt
	}
	d.out = append(d.out, d.Link...)
	return d.permitRequest(op, request)
}

// permitRequest checks that a request which can be forwarded is well-formed, and that the caller
// has the rights for every part of it.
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
