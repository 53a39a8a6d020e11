package mvcc

import (
	"cmp"
	"slices"

	"flotilla/internal/format/etcdfield"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/state"
)

// etcd's AlarmAction.
const (
	alarmGet = iota
	alarmActivate
	alarmDeactivate
)

// etcd's AlarmType.
const (
	alarmNone = iota
	alarmNoSpace
	alarmCorrupt
)

// ownAlarm is the one that a keyspace raises and clears itself.
var ownAlarm = state.Alarm{Type: alarmNoSpace}

// size returns the bytes that count towards the quota: uncompacted records, leases, users
// and roles.
func (h *head) size() int64 {
	return h.written - h.reclaimed + h.leases*leaseOverhead + h.authBytes
}
func (h *head) quota() int64     { return cmp.Or(h.Quota, mvccwire.DefaultQuota) }
func (h *head) freeBytes() int64 { return h.quota() - h.size() }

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

// admit refuses a command that adds cost bytes if they do not fit, or while NOSPACE is raised.
func (h *head) admit(cost int64) error {
	if cost > 0 && (cost > h.freeBytes() || h.alarmed(alarmNoSpace)) {
		return mvccwire.ErrNoSpace
	}
	return nil
}

// updateAlarm raises NOSPACE after a command that did not fit, and clears it after one that has
// made space.
func (h *head) updateAlarm(freeBefore int64, outcome error) {
	if outcome == mvccwire.ErrNoSpace && !h.alarmed(alarmNoSpace) {
		h.raise(ownAlarm)
	} else if h.freeBytes() > max(freeBefore, 0) {
		h.disarm(ownAlarm)
	}
}

// alarm carries out etcd's Alarm request, and answers with the alarms that it has listed, raised or
// cleared.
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
		// The keyspace's own alarm holds for every member, so it matches any member's id.
		if d.disarm(a) || a.Type == alarmNoSpace && d.disarm(ownAlarm) {
			answer(a)
		}
	default:
		return mvccwire.ErrMalformed
	}
	return nil
}
