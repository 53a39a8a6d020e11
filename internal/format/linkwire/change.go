package linkwire

import (
	"slices"
	"strings"

	"flotilla/internal/format/mvccwire"
)

// Step names a transition of a link. A link ties a keyspace to the source that it follows, and is
// part of the keyspace's replicated state. Each step is a command in the keyspace's log. A link has
// one of these states:
//
//   - Copying: the keyspace awaits its first copy of the source.
//   - Following: the source takes the writes, and the keyspace replays them.
//   - Switching: the writes are being moved from the source to the keyspace.
//   - Switched: the keyspace takes the writes. Link.Final is the last revision from the source.
//   - Diverged: the copy differs from the source, and cannot be trusted.
//
// A planned switch starts with Begin. Each try is an "attempt", which a number identifies. The
// leader then fences the source: it raises an etcd alarm there that stops all writes, with the
// attempt's number as the alarm's member id. Once the keyspace has caught up, Commit ends the
// switch. After an Abort the alarm must be lifted, and the attempt is listed in Link.Unlifted until
// that is done. Promote is the switch for a source that cannot be reached.
//
// A link is "sealed" while a newer copy may take the keyspace's name at any moment. Link.Successor
// is then the group of that copy, and is otherwise 0. A sealed link cannot switch. A link is
// "inherited" if it came with a cluster that was restored from a snapshot. It fences nothing until
// it is adopted. The transitions differ from those of released versions only if Link.Inherited is
// set, which no cluster below upgrade level 8 does.
type Step uint8

// These are the steps.
const (
	Begin Step = iota + 1 // starts Attempt, and moves from Following to Switching
	// Abort ends Attempt, and moves back to Following. The attempt's alarm may be lifted only after
	// this has succeeded.
	Abort
	// Commit completes Attempt and moves to Switched, if the keyspace is exactly at Revision.
	Commit
	// Promote moves to Switched without the source, as Attempt. The keyspace raises its revision by
	// Bump, to skip the revisions that the source may have used, and compacts its history.
	Promote
	Fenced    // records that Attempt's alarm has reached the source of a promoted keyspace
	Lifted    // records that the alarm of the aborted Attempt is gone
	Diverge   // moves to Diverged with Cause and Reason, and aborts a switch
	Breach    // records Cause and Reason if Attempt's fence has not held after the switch
	Compared  // records that a comparison with the source at Revision found no difference
	Configure // replaces the link's settings by Source
	Finish    // removes a link that Attempt has moved to Switched
	Seal      // seals the link for the group Successor
	Unseal    // ends the seal, because the group Successor can no longer take the name
	// Adopt turns an inherited link into an ordinary one, which may fence its source. With this
	// step an operator declares that the restored cluster is the real standby, and was not restored
	// for a test. A link that was promoted meanwhile takes Attempt for its fence. The step needs
	// upgrade level 5.
	Adopt
)

// Change is a Step with its arguments. The comment on each step names the fields that it uses. A
// change takes effect only in the state that it expects, so a change that arrives late does no
// harm. Repeating a change that has just taken effect succeeds and changes nothing.
type Change struct {
	Step               Step
	Attempt, Successor uint64
	Revision, Bump     int64
	Time               int64 // Unix milliseconds
	Cause, Reason      string
	Source             Source
}

// These are the numbers of the fields of an encoded Change. Number 1 is reserved for ItemTerm, the
// field with which InTerm restricts a command to one Raft term.
const (
	changeStep = iota + 2
	changeAttempt
	changeSuccessor
	changeRevision
	changeBump
	changeTime
	changeCause
	changeReason
	changeSource
)

// Command encodes c as a command for the keyspace's log. The answer to the command is the Link
// after the change.
func (c Change) Command() []byte {
	b := appendInts([]byte{byte(mvccwire.OpLink)}, []int64{
		changeStep:      int64(c.Step),
		changeAttempt:   int64(c.Attempt),
		changeSuccessor: int64(c.Successor),
		changeRevision:  c.Revision,
		changeBump:      c.Bump,
		changeTime:      c.Time,
	})
	b = appendText(b, changeCause, c.Cause)
	b = appendText(b, changeReason, cut(c.Reason, maxReason))
	return appendText(b, changeSource, string(c.Source.append(nil)))
}

// ReadChange decodes the message of mvccwire.OpLink.
func ReadChange(message []byte) (Change, error) {
	// Decode puts each field at the index of its number: integers in n, and bytes in b.
	var n [changeTime + 1]int64
	var b [changeSource + 1][]byte
	if mvccwire.Decode(message, n[:], b[:]) != nil || n[changeStep] < int64(Begin) || n[changeStep] > int64(Adopt) {
		return Change{}, mvccwire.ErrMalformed
	}

	source, err := readSource(b[changeSource])
	c := Change{
		Step:      Step(n[changeStep]),
		Attempt:   uint64(n[changeAttempt]),
		Successor: uint64(n[changeSuccessor]),
		Revision:  n[changeRevision],
		Bump:      n[changeBump],
		Time:      n[changeTime],
		Cause:     string(b[changeCause]),
		Reason:    string(b[changeReason]),
		Source:    source,
	}
	// The steps up to Promote (Begin, Abort, Commit and Promote) need an attempt, and Configure
	// needs a valid source.
	if err != nil || (c.Step <= Promote && c.Attempt == 0) || (c.Step == Configure && source.Check() != nil) {
		return Change{}, mvccwire.ErrMalformed
	}
	return c, nil
}

// cut shortens text to at most size bytes of valid UTF-8.
func cut(text string, size int) string {
	return strings.ToValidUTF8(text[:min(len(text), size)], "")
}

// HasCause reports whether the link has this cause and reason, as far as it has room for them.
func (l Link) HasCause(cause, reason string) bool {
	return l.Cause == cut(cause, maxCause) && l.Reason == cut(reason, maxReason)
}

// After returns the link as it is after the change c. revision is the keyspace's present revision.
// If the link's state does not allow c, the error is mvccwire.ErrLinkChanged.
func (l Link) After(c Change, revision int64) (Link, error) {
	next, allowed := l, false
	switch {
	case l.State == None:
		// Without a link, only a repetition of the Finish that has ended it succeeds.
		allowed = c.Step == Finish
	case c.Step == Begin:
		allowed = next.begin(c.Attempt)
	case c.Step == Abort:
		allowed = next.abort(c.Attempt)
	case c.Step == Commit:
		allowed = next.commit(c, revision)
	case c.Step == Promote:
		allowed = next.promote(c.Attempt, revision)
	case c.Step == Diverge:
		allowed = next.diverge(c)
	default:
		allowed = next.applyMinorStep(c)
	}

	if !allowed {
		return l, mvccwire.ErrLinkChanged
	}
	if next.State != l.State && next.State != None {
		next.Since = c.Time
	}
	return next, nil
}

// is reports whether l is in state s with the given attempt.
func (l *Link) is(s State, attempt uint64) bool { return l.State == s && l.Attempt == attempt }

// begin and the other transitions below change l if its state allows the step. They report whether
// l has the step's result afterwards, so a repeated step succeeds too.
func (l *Link) begin(attempt uint64) bool {
	// The link must not be sealed. Unlifted must have room for this attempt, in case it is aborted.
	// An attempt that is listed there has been aborted already.
	if l.State == Following &&
		!l.Inherited &&
		l.Successor == 0 &&
		len(l.Unlifted) < MaxUnlifted &&
		!slices.Contains(l.Unlifted, attempt) {
		l.State, l.Attempt = Switching, attempt
	}
	return l.is(Switching, attempt)
}

// abort ends an attempt, and lists it in Unlifted. It also lists an attempt that has not begun,
// because its Begin may still be on its way, and must then fail.
func (l *Link) abort(attempt uint64) bool {
	if l.is(Switching, attempt) {
		l.endAttempt()
	} else if l.State == Following && len(l.Unlifted) < MaxUnlifted && !slices.Contains(l.Unlifted, attempt) {
		l.Unlifted = append(slices.Clip(l.Unlifted), attempt)
	}
	return slices.Contains(l.Unlifted, attempt)
}

// endAttempt aborts the switch that is under way, if there is one. begin has left a slot for it in
// Unlifted.
func (l *Link) endAttempt() {
	if l.State == Switching {
		l.Unlifted = append(slices.Clip(l.Unlifted), l.Attempt)
		l.State = Following
		l.Attempt = 0
	}
}

// commit moves the link to Switched. c.Revision is the last revision of the fenced source, and the
// keyspace must be exactly there.
func (l *Link) commit(c Change, revision int64) bool {
	if l.is(Switching, c.Attempt) && c.Revision == revision {
		l.State, l.Final, l.Fenced = Switched, revision, true
	}
	return l.is(Switched, c.Attempt) && !l.Promoted && l.Final == c.Revision
}

// promote moves the link to Switched without the source's help. It aborts a planned switch that is
// under way.
func (l *Link) promote(attempt uint64, revision int64) bool {
	if l.State == Switched {
		// Only a repetition of the promotion succeeds. If the link was inherited, the first
		// promotion has stored the attempt 0 instead of its own (see below), so any attempt
		// matches.
		return l.Promoted && (l.Attempt == attempt || l.Attempt == 0)
	}
	l.endAttempt()
	// Refuse if there is no complete copy yet, if the link is sealed, or if this attempt was
	// aborted.
	if l.State == Copying || l.Successor != 0 || slices.Contains(l.Unlifted, attempt) {
		return false
	}

	// An inherited link must not fence its source, because this cluster may have been restored for
	// a test while the source is in production. A link whose attempt is 0 raises no alarm. It stays
	// Inherited, so that it can still be adopted.
	if l.IsInherited() {
		attempt = 0
	}

	l.State = Switched
	l.Attempt = attempt
	l.Final = revision
	l.Promoted = true
	l.Cause = ""
	l.Reason = ""
	return true
}

// diverge moves the link to Diverged. If it is there already, it keeps the first cause.
// c.Cause replaces even CauseInherited, as it does at the replicas of released versions.
func (l *Link) diverge(c Change) bool {
	if l.Follows() && l.State != Diverged {
		l.endAttempt()
		l.State = Diverged
		l.Cause = cut(c.Cause, maxCause)
		l.Reason = cut(c.Reason, maxReason)
	}
	return l.State == Diverged
}

// allowsAdoption reports whether l's state allows the step Adopt. Released versions allow it only
// in the state Following.
func (l Link) allowsAdoption() bool {
	return l.Successor == 0 && (l.State == Following || (l.Inherited && (l.State == Diverged || l.State == Switched)))
}

// adopt removes both marks of an inherited link. A link that has diverged keeps its reason, and one
// that was promoted gets the attempt that its promotion has gone without.
func (l *Link) adopt(attempt uint64) bool {
	if l.State == Switched && (attempt == 0 || l.Attempt != 0) {
		return attempt != 0 && l.Attempt == attempt
	}
	if !l.allowsAdoption() {
		return false
	}
	if l.State == Switched {
		l.Attempt = attempt
	}
	l.Inherited = false
	if l.Cause == CauseInherited {
		l.Cause = ""
		if l.State == Following {
			l.Reason = ""
		}
	}
	return true
}

// applyMinorStep applies the steps that do not change which side takes writes, and reports whether
// l's state allows the step.
func (l *Link) applyMinorStep(c Change) bool {
	switched := l.is(Switched, c.Attempt)
	sealed := l.Successor != 0
	sealedForAnother := sealed && l.Successor != c.Successor
	switch c.Step {
	case Fenced:
		if !switched {
			return false
		}
		l.Fenced = true
	case Breach:
		if !switched {
			return false
		}
		l.Cause, l.Reason = cut(c.Cause, maxCause), cut(c.Reason, maxReason)
	case Finish:
		if !switched {
			return false
		}
		*l = Link{}
	case Lifted:
		l.Unlifted = slices.DeleteFunc(slices.Clone(l.Unlifted), func(attempt uint64) bool {
			return attempt == c.Attempt
		})
	case Compared:
		l.Compared, l.ComparedAt = c.Revision, c.Time
	case Adopt:
		return l.adopt(c.Attempt)
	case Configure:
		if l.State == Switching || sealed {
			return false
		}
		l.Source = c.Source
	case Seal:
		if sealedForAnother || !l.Follows() || l.State == Switching {
			return false
		}
		l.Successor = c.Successor
	case Unseal:
		if sealedForAnother {
			return false
		}
		l.Successor = 0
	default:
		return false
	}
	return true
}
