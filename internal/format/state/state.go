// Package state writes and reads the snapshot of a keyspace. A snapshot is a stream of these items,
// in this order:
//   - The head, which has the values that exist once per keyspace, such as its revision.
//   - The users and then the roles, by rising name.
//   - The leases, by rising id.
//   - The records, by rising revision. A record is one change of one key.
//   - The parts, if the keyspace follows a source, which means that it copies the changes of
//     another cluster. A message from the source that is too large for one command arrives in
//     numbered parts. The snapshot has the parts of a message that is still incomplete.
//
// Equal states give equal bytes. Writer and Reader enforce the same rules, so a stream that was
// written can be restored. The stream has no checksum, because snapshot files and archives have
// their own.
package state

import (
	"errors"
	"fmt"
	"slices"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/level"
	"flotilla/internal/format/mvccwire"
)

// A stream begins with a magic string, whose last byte is the version of the format. Only a
// keyspace whose users or roles have ever changed gets magicAuth.
const (
	magic     = "FLKS\x01"
	magicAuth = "FLKS\x02"
)

// magicLink begins the stream of a keyspace that follows a source. Its last byte is 3, the newest
// version of the format.
var magicLink = "FLKS" + string(rune(level.MinServing.Format("keyspace state")))

// After the magic, a stream is a sequence of frames, one for each item. These are their types.
const (
	frameHead = iota + 1
	frameLease
	frameRecord
	frameEnd
	frameUser
	frameRole
	framePart
)

// The protobuf field numbers of an encoded Head. The header of a keyspace's file has the same
// fields, and adds its own from number 12 on.
const (
	headRevision = iota + 1
	headCompacted
	headQuota
	headStamp
	headAlarm // repeated
	headAuthRevision
	headAuthEnabled
	headAuthEnabledAt
	headRetired
	headLink
	headSuccessor
)

// The fields of a lease's frame.
const (
	leaseID = iota + 1
	leaseTTL
	leaseStamp
)

// The fields of a record's frame.
const (
	recordRevision = iota + 1
	recordSub
	recordDeleted
	recordKV
)

// The fields of a part's frame.
const (
	partIndex = iota + 1
	partBody
)

// Limits of a state.
const (
	MaxRecord       = 32 << 20      // bytes of a Record's KV
	MaxAlarms       = 16            // alarms raised at a time
	MaxTTL    int64 = 9_000_000_000 // seconds, as in etcd

	maxRevision = 1 << 62
	maxFrame    = MaxRecord + 64
)

// These are the bytes that each lease and each record counts towards the keyspace's quota. A record
// counts the length of its KV in addition.
const (
	LeaseOverhead  = 64
	RecordOverhead = 64
)

// ErrInvalid says that a stream breaks the rules of the format.
var ErrInvalid = errors.New("invalid state of a keyspace")

// Head holds the values that exist once per keyspace. It is the first item of a stream.
type Head struct {
	Revision  int64  // the current revision, at least 1
	Compacted int64  // the revision of the last compaction; -1 before the first, as in etcd
	Quota     int64  // the limit on the keyspace's size in bytes; 0 for the default
	Stamp     uint64 // the last sequence number given to a lease; see Lease.Stamp
	Alarms    []Alarm
	Auth      Auth
	Retired   bool // a restore has replaced the keyspace; see mvccwire.Retire
	// Link is the encoded link to a source that the keyspace follows, or empty. A copy that is to
	// be a keyspace of its own must clear it.
	Link string
	// Successor is the group for which the keyspace is sealed, or 0; see mvccwire.Seal. It needs no
	// format of its own: a program that ignores it drops the seal, as a restore does anyway.
	Successor uint64
}

// magic returns the magic of the oldest format that can hold a keyspace with this head.
func (h Head) magic() string {
	if h.Link != "" {
		return magicLink
	}
	if h.Auth.Revision != 0 {
		return magicAuth
	}
	return magic
}

// Alarm is a raised alarm. Member is 0 if the keyspace has raised it itself.
type Alarm struct {
	Member uint64
	Type   int32 // etcd's AlarmType
}

// IsFence reports whether a is a fence. When a keyspace takes over from the source that it has
// followed, it stops the writes at that source with the alarm CORRUPT, and that alarm is the fence.
// A keyspace whose replicas disagree raises CORRUPT too, but without a member.
func (a Alarm) IsFence() bool {
	const corrupt = 2
	return a.Type == corrupt && a.Member != 0
}

// Fenced reports whether another keyspace has taken over from this one, or is about to.
func (h Head) Fenced() bool { return slices.ContainsFunc(h.Alarms, Alarm.IsFence) }

// Lease is a lease. It has no list of its keys, because each key's record has the id of its lease.
type Lease struct {
	ID    int64
	TTL   int64  // as granted, in seconds
	Stamp uint64 // the sequence number of its last grant or renewal, among all in the keyspace
}

// Record is one change of one key. Sub numbers the changes of one revision, from 0.
type Record struct {
	Revision, Sub int64
	Deleted       bool
	KV            []byte // an mvccpb.KeyValue as etcd stores it: for a deletion, only the key
}

// Append appends the encoding of h.
func (h Head) Append(b []byte) []byte {
	b = mvccwire.AppendInt(b, headRevision, h.Revision)
	b = mvccwire.AppendInt(b, headCompacted, h.Compacted)
	b = mvccwire.AppendInt(b, headQuota, h.Quota)
	b = mvccwire.AppendInt(b, headStamp, int64(h.Stamp))
	for _, a := range h.Alarms {
		b = mvccwire.AppendBytes(b, headAlarm, a.Append(nil))
	}
	b = mvccwire.AppendInt(b, headAuthRevision, int64(h.Auth.Revision))
	b = mvccwire.AppendBool(b, headAuthEnabled, h.Auth.Enabled)
	b = mvccwire.AppendInt(b, headAuthEnabledAt, int64(h.Auth.EnabledAt))
	b = mvccwire.AppendBool(b, headRetired, h.Retired)
	b = appendUnlessEmpty(b, headLink, []byte(h.Link))
	return mvccwire.AppendInt(b, headSuccessor, int64(h.Successor))
}

// Append appends a as etcd's AlarmMember.
func (a Alarm) Append(b []byte) []byte {
	b = mvccwire.AppendInt(b, etcdfield.AlarmMemberMemberID, int64(a.Member))
	return mvccwire.AppendInt(b, etcdfield.AlarmMemberAlarm, int64(a.Type))
}

// ReadHead decodes what Head.Append wrote.
func ReadHead(b []byte) (Head, error) {
	// Decode stores each field at the index of its number, in one array for the integers and in
	// another for the byte strings.
	var n [headSuccessor + 1]int64
	var blobs [headLink + 1][]byte
	if mvccwire.Decode(b, n[:], blobs[:]) != nil {
		return Head{}, invalid("malformed head")
	}

	h := Head{
		Revision:  n[headRevision],
		Compacted: n[headCompacted],
		Quota:     n[headQuota],
		Stamp:     uint64(n[headStamp]),
		Auth: Auth{
			Revision:  uint64(n[headAuthRevision]),
			Enabled:   n[headAuthEnabled] != 0,
			EnabledAt: uint64(n[headAuthEnabledAt]),
		},
		Retired:   n[headRetired] != 0,
		Link:      string(blobs[headLink]),
		Successor: uint64(n[headSuccessor]),
	}
	// The alarms are a repeated field, which needs a pass of its own. The loop reads at most one
	// alarm too many, so that h.check refuses the head.
	for f := (mvccwire.Fields{Rest: b}); f.Next() && len(h.Alarms) <= MaxAlarms; {
		if f.Number != headAlarm {
			continue
		}
		var a [etcdfield.AlarmMemberAlarm + 1]int64
		if mvccwire.Decode(f.Bytes, a[:], nil) != nil {
			return Head{}, invalid("malformed alarm")
		}
		h.Alarms = append(h.Alarms, Alarm{
			uint64(a[etcdfield.AlarmMemberMemberID]),
			int32(a[etcdfield.AlarmMemberAlarm]),
		})
	}
	return h, h.check()
}

func invalid(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrInvalid, fmt.Sprintf(format, args...))
}

func (h Head) check() error {
	validRevision := h.Revision >= 1 && h.Revision <= maxRevision
	validCompacted := h.Compacted >= -1 && h.Compacted <= h.Revision
	if !validRevision || !validCompacted || h.Quota < 0 || len(h.Alarms) > MaxAlarms {
		return invalid("revision %d, compacted at %d, quota %d, %d alarms",
			h.Revision, h.Compacted, h.Quota, len(h.Alarms))
	}
	if !h.Auth.valid() {
		return invalid("Auth revision %d, switched on at %d", h.Auth.Revision, h.Auth.EnabledAt)
	}
	return nil
}

// rules checks the items of a stream, as they are written or read. Each admit method checks one
// item against the head and against the item before it, and then remembers it as the last one. The
// embedded authRules does that for users and roles.
type rules struct {
	head                             Head
	lastLease, lastRevision, lastSub int64 // an id and a record's position; 0 before the first
	nextPart                         int64 // the lowest index that the next part may have
	authRules
}

// admitPart checks a part, which is a piece of a message from the source that is too large for one
// command.
func (r *rules) admitPart(index int64, body []byte) error {
	inPlace := r.head.Link != "" && index >= r.nextPart && index <= maxRevision
	validSize := len(body) > 0 && len(body) <= MaxRecord
	if !inPlace || !validSize {
		return invalid("part %d is out of place or too large", index)
	}
	// Parts come last. An impossibly high revision makes any later lease or record out of order.
	r.nextPart, r.lastRevision = index+1, maxRevision+1
	return nil
}

// pastLeases reports whether a record or a part has come, so that no lease may follow.
func (r *rules) pastLeases() bool { return r.lastRevision != 0 }

// pastRoles reports whether a lease, a record or a part has come, so that no user or role
// may follow.
func (r *rules) pastRoles() bool { return r.lastLease != 0 || r.pastLeases() }

func (r *rules) admitLease(l Lease) error {
	idRises := r.lastLease == 0 || l.ID > r.lastLease
	switch {
	case r.pastLeases() || !idRises:
		return invalid("lease %d is out of order", l.ID)
	case l.ID == 0 || l.TTL > MaxTTL || l.Stamp > r.head.Stamp:
		return invalid("lease %d with TTL %d and stamp %d", l.ID, l.TTL, l.Stamp)
	}
	r.lastLease = l.ID
	return nil
}

func (r *rules) admitRecord(rec Record) error {
	inRange := rec.Revision >= 1 && rec.Revision <= r.head.Revision && rec.Sub >= 0
	follows := rec.Revision > r.lastRevision || (rec.Revision == r.lastRevision && rec.Sub > r.lastSub)
	if !inRange || !follows {
		return invalid("record %d.%d is out of order", rec.Revision, rec.Sub)
	}
	kv, err := mvccwire.ReadKeyValue(rec.KV)
	wellFormed := err == nil && len(rec.KV) <= MaxRecord && len(kv.Key) > 0
	validPut := kv.ModRevision == rec.Revision && kv.Version >= 1 && kv.Version <= maxRevision
	if !wellFormed || (!rec.Deleted && !validPut) {
		return invalid("record %d.%d is malformed or too large", rec.Revision, rec.Sub)
	}
	r.lastRevision, r.lastSub = rec.Revision, rec.Sub
	return nil
}
