package mvcc

import (
	"cmp"
	"slices"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
)

// These are the values of etcd's enum AlarmAction.
const (
	alarmGet = iota
	alarmActivate
	alarmDeactivate
)

// These are the values of etcd's enum AlarmType.
const (
	alarmNone = iota
	alarmNoSpace
	alarmCorrupt
)

// A keyspace may hold at most its quota of bytes. A command that does not fit is refused (admit),
// and raises etcd's alarm NOSPACE. While that alarm is raised, every command that adds bytes is
// refused. The keyspace clears the alarm automatically once a command has made space (updateAlarm).
// Clients can also list, raise and clear alarms, in the name of any member (draft.alarm).
//
// The counters and the alarms are in head, the small part of a keyspace's state that is not in its
// tree. A draft is the state that a command is changing.

// ownAlarm is the NOSPACE that a keyspace raises and clears itself. It names no member.
var ownAlarm = state.Alarm{Type: alarmNoSpace}

// size returns the bytes that count towards the quota: the records of key changes that no
// compaction has freed, the leases, and the users and roles (authBytes). written counts the bytes
// of all records, and reclaimed those that compactions have freed.
func (h *head) size() int64 {
	return h.written - h.reclaimed + h.leases*leaseOverhead + h.authBytes
}
func (h *head) quota() int64     { return cmp.Or(h.Quota, mvccwire.DefaultQuota) }
func (h *head) freeBytes() int64 { return h.quota() - h.size() }

// summary returns the keyspace's statistics. h.obsolete counts the bytes of all records of replaced
// values and of deletions, including those that were reclaimed. So obsolete minus reclaimed is what
// the next compaction could free, and SizeInUse leaves that out. An empty keyspace has revision 1,
// so the number of writes is one less than the revision.
func (h *head) summary() mvccwire.Summary {
	return mvccwire.Summary{
		Revision:     h.Revision,
		Compacted:    max(h.Compacted, 0),
		Size:         h.size(),
		SizeInUse:    h.size() - (h.obsolete - h.reclaimed),
		Quota:        h.quota(),
		Keys:         h.keys,
		Leases:       h.leases,
		Writes:       h.Revision - 1,
		NoSpace:      h.alarmed(alarmNoSpace),
		AuthEnabled:  h.Auth.Enabled,
		AuthRevision: int64(h.Auth.Revision),
	}
}

func (h *head) alarmed(kind int32) bool {
	return slices.ContainsFunc(h.Alarms, func(a state.Alarm) bool { return a.Type == kind })
}

// raise adds the alarm a, unless there are too many. It reports whether a is raised afterwards.
// Like disarm, it never changes the array of h.Alarms in place, because copies of the head
// share it.
func (h *head) raise(a state.Alarm) bool {
	if !slices.Contains(h.Alarms, a) && len(h.Alarms) < state.MaxAlarms {
		h.Alarms = append(slices.Clip(h.Alarms), a)
	}
	return slices.Contains(h.Alarms, a)
}

// disarm clears the alarm a, and reports whether it was raised.
func (h *head) disarm(a state.Alarm) bool {
	i := slices.Index(h.Alarms, a)
	if i >= 0 {
		h.Alarms = slices.Concat(h.Alarms[:i], h.Alarms[i+1:])
	}
	return i >= 0
}

// admit returns ErrNoSpace for a command that would add cost bytes, if they do not fit or NOSPACE
// is raised. A command that adds nothing is always admitted.
func (h *head) admit(cost int64) error {
	if cost > 0 && (cost > h.freeBytes() || h.alarmed(alarmNoSpace)) {
		return mvccwire.ErrNoSpace
	}
	return nil
}

// updateAlarm raises or clears NOSPACE after a command. commandErr is the command's error, and
// freeBefore is what freeBytes returned before the command. updateAlarm raises the alarm if the
// command did not fit. It clears ownAlarm if the command has freed bytes, and the keyspace is now
// below its quota.
func (h *head) updateAlarm(freeBefore int64, commandErr error) {
	if commandErr == mvccwire.ErrNoSpace && !h.alarmed(alarmNoSpace) {
		h.raise(ownAlarm)
	} else if h.freeBytes() > max(freeBefore, 0) {
		h.disarm(ownAlarm)
	}
}

// alarm carries out etcd's Alarm request. It appends the alarms that it has listed, raised or
// cleared to d.out, the encoded response. With alarmGet, the type alarmNone asks for all alarms.
func (d *draft) alarm(action int64, a state.Alarm) error {
	answer := func(a state.Alarm) {
		d.out = mvccwire.AppendBytes(d.out, etcdfield.AlarmResponseAlarms, a.Append(nil))
	}
	switch action {
	case alarmGet:
		for _, raised := range d.Alarms {
			if a.Type == alarmNone || a.Type == raised.Type {
				answer(raised)
			}
		}
	case alarmActivate:
		if a.Type == alarmNone {
			break
		}
		if !d.raise(a) {
			return mvccwire.ErrTooManyAlarms
		}
		answer(a)
	case alarmDeactivate:
		// A client names a member when it clears an alarm. ownAlarm applies to every member. So if
		// the client clears NOSPACE, and the named member has no such alarm, clear ownAlarm
		// instead.
		if d.disarm(a) || (a.Type == alarmNoSpace && d.disarm(ownAlarm)) {
			answer(a)
		}
	default:
		return mvccwire.ErrMalformed
	}
	return nil
}
