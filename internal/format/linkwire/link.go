package linkwire

import (
	"errors"
	"fmt"

	"flotilla/internal/format/mvccwire"
)

// KeyspacePath stands between the address and the name in the URL of a source that is a keyspace.
const KeyspacePath = "/keyspace/"

// A Link is stored in the header of the keyspace's file, which has 4,000 bytes for all its content.
// MaxLink is the most that an encoded Link may take of those. The other limits keep it below
// that size.
const (
	MaxLink     = 3200
	MaxSource   = 2 << 10 // bytes of an encoded Source
	MaxUnlifted = 16      // no switch begins while Link.Unlifted has this many attempts
	maxCause    = 32
	maxReason   = 400
)

// These are the values of Link.Cause for the problems that the keyspace finds without asking the
// source. They occur in the state Diverged. CauseInherited also occurs in the states Copying and
// Following.
const (
	CauseReplay    = "replay"    // an event of the source does not fit the copy
	CauseInherited = "inherited" // the keyspace came with a restored cluster; see Link.Inherit
	CauseRecovered = "recovered" // the keyspace lost its quorum during a switch; see Link.InPlace
)

// State is the phase of a link, and decides which side takes the writes.
type State uint8

// The states.
const (
	None State = iota // there is no link
	// In Copying, the source takes writes, and the keyspace is empty and awaits its first copy.
	Copying
	Following // the source takes writes, and the keyspace replays them
	Switching // neither side takes writes, once the source is fenced
	Switched  // the keyspace takes writes
	Diverged  // the source takes writes; the copy differs, and is not to be trusted
)

// String returns the word that status shows.
func (s State) String() string {
	if s > Diverged {
		return fmt.Sprintf("state %d", uint8(s))
	}
	return [...]string{"", "copying", "following", "switching", "switched", "diverged"}[s]
}

// Source is the configuration of the cluster that a keyspace follows, as an administrator has
// given it.
type Source struct {
	Endpoints   []string
	Credentials string // a directory on each node, with the credentials for the source
	// Forward makes the keyspace pass its clients' writes on to the source, until it takes over the
	// writes itself (the switch).
	Forward bool
	Options []byte // opaque to the keyspace
}

// Link ties a keyspace to its source, the etcd cluster or keyspace that it copies. The zero Link
// stands for none. Its slices are replaced, never changed in place.
//
// The keyspace first takes a copy of the source, and then follows it by replaying its changes. A
// switch moves the writes from the source to the keyspace:
//
//  1. The keyspace commits an attempt, which is a number that identifies this try.
//  2. It fences the source: it raises an etcd alarm there, which makes the source refuse writes. An
//     alarm names a member id, and the attempt serves as that id.
//  3. It replays the remaining changes, and then takes writes.
//
// If a switch is aborted, its alarm must be lifted, that is, disarmed at the source. A promotion is
// a switch that goes ahead without the source, because the source is lost.
type Link struct {
	Source
	State State
	// ClusterID is the source's cluster id.
	ClusterID uint64
	// AuthRevision is the revision of the source's users and roles at which they were copied. etcd
	// counts their changes separately from those of the keys. The keyspace's own count may
	// be higher.
	AuthRevision uint64
	// Attempt is the attempt whose alarm fences the source, in the states Switching and Switched.
	// If it is 0, no alarm is to be raised.
	Attempt uint64
	// Unlifted has the aborted attempts whose alarms may still be raised at the source, or may
	// arrive there late.
	Unlifted []uint64
	// Final is the last revision that a switched keyspace has taken from the source.
	Final int64
	// Promoted says that the switch was made without the source. Fenced says that the alarm of
	// Attempt has been seen at the source.
	Promoted, Fenced bool
	// Inherited says that the link came with a cluster that was restored at upgrade level 8 or
	// higher, and has not been adopted. Readers ask IsInherited.
	Inherited bool
	// Since is the time of the last change of State, in Unix milliseconds.
	Since int64
	// Cause and Reason say what is wrong, if anything, mainly in the states Diverged and Switched.
	// Cause is a short code, and Reason a sentence.
	Cause, Reason string
	// Compared and ComparedAt are the revision and time of the last comparison with the source that
	// found no difference.
	Compared, ComparedAt int64
	// Successor is the group of a newer copy of the source, which may replace this keyspace under
	// the same name at any moment. It is 0 if there is none. No switch can begin while it is set.
	Successor uint64
	Staged    Staged
}

// Staged describes a message from the source that is too large for one command, and so arrives in
// parts. It counts the parts that the keyspace holds while it waits for the rest.
type Staged struct {
	Parts, Bytes int64
	Sum          uint64 // the checksum that came with the latest part; see SumAfter
}

// Follows reports whether the keyspace is linked and takes no writes of its own.
func (l Link) Follows() bool { return l.State != None && l.State != Switched }

// Replays reports whether the keyspace takes the changes of its source.
func (l Link) Replays() bool { return l.State == Following || l.State == Switching }

// MayHaveStrayFence reports whether the source may be fenced although the keyspace has not taken
// over: by an attempt under way, or by an aborted one whose alarm is not known to be lifted.
func (l Link) MayHaveStrayFence() bool {
	return l.State == Switching || (l.Follows() && len(l.Unlifted) > 0)
}

// HasOnlyAbortedAttempts reports whether l may have a stray fence, and no attempt is under way. A
// keyspace that has lost its name may lift only such fences, since a successor that was restored
// from a later state may have finished the attempt.
func (l Link) HasOnlyAbortedAttempts() bool { return l.MayHaveStrayFence() && l.State != Switching }

// IsInherited reports whether the link must not fence its source, because its cluster was restored
// and may be a drill. A restore below upgrade level 8 leaves only the cause as the mark.
func (l Link) IsInherited() bool { return l.Inherited || l.Cause == CauseInherited }

// MayBeAdopted reports whether the step Adopt would make l an ordinary link.
func (l Link) MayBeAdopted() bool { return l.IsInherited() && l.allowsAdoption() }

// Divergence returns the change that moves l to Diverged. It keeps a cause that is the only mark of
// an inherited link.
func (l Link) Divergence(cause, reason string) Change {
	if l.IsInherited() && !l.Inherited {
		cause = CauseInherited
	}
	return Change{Step: Diverge, Cause: cause, Reason: reason}
}

// Inherit returns the link that replaces l in a cluster that is restored from a snapshot. The
// cluster from which the snapshot was taken may still run, or may have switched since, so the
// restored one must not interfere with the source. The result therefore has no attempt with which
// to fence or unfence the source, and forwards nothing to it. A keyspace that already took writes
// loses its link, and any other keeps refusing writes. The caller sets Inherited if the cluster's
// upgrade level allows it.
func (l Link) Inherit() Link {
	if !l.Follows() {
		return Link{}
	}
	next := Link{
		Source:       l.Source,
		State:        l.State,
		ClusterID:    l.ClusterID,
		AuthRevision: l.AuthRevision,
		Since:        l.Since,
		Cause:        CauseInherited,
		Reason:       l.Reason,
	}
	next.Forward = false
	if l.State == Switching {
		next.State = Diverged
		next.Reason = "the cluster was restored from a snapshot in which this keyspace was switching, so it is not known which side has the latest writes"
	}
	return next
}

// Recovered returns the link that replaces l when a new group replaces a lost one. It makes the
// same changes as InPlace. It also forgets the staged parts, which are sent again, and the
// successor, since no other copy is about to take the name.
func (l Link) Recovered() Link {
	l.Successor, l.Staged = 0, Staged{}
	return l.InPlace(l.Since)
}

// InPlace returns the link that replaces l when its group is recovered from the loss of its quorum,
// and remains the same group. millis is the time of the recovery, in Unix milliseconds.
//
// Only a link in Switching changes. The lost replicas may have completed that switch, and then
// taken writes. So the switch is neither completed nor aborted, and the link becomes Diverged. The
// attempt is dropped without being added to Unlifted, so the source stays fenced.
func (l Link) InPlace(millis int64) Link {
	if l.State == Switching {
		l.State = Diverged
		l.Attempt = 0
		l.Since = millis
		l.Cause = CauseRecovered
		l.Reason = "the keyspace lost its quorum during a switch, and may have taken writes that are lost: " +
			"take over with `flotilla keyspace switch --source-lost`, or disarm the alarm at the source and follow it again"
	}
	return l
}

// These are the protobuf field numbers of an encoded Source.
const (
	sourceEndpoint = iota + 1 // repeated
	sourceCredentials
	sourceForward
	sourceOptions
)

// Check returns an error if s cannot be stored, because it has no endpoint or is too large.
func (s Source) Check() error {
	if len(s.Endpoints) == 0 {
		return errors.New("the source has no endpoint")
	}
	if size := len(s.append(nil)); size > MaxSource {
		return fmt.Errorf("the source's endpoints and the path of its credentials take %d bytes, and the limit is %d: name fewer endpoints",
			size, MaxSource)
	}
	return nil
}

func (s Source) append(b []byte) []byte {
	for _, e := range s.Endpoints {
		b = mvccwire.AppendBytes(b, sourceEndpoint, []byte(e))
	}
	b = appendText(b, sourceCredentials, s.Credentials)
	return appendText(mvccwire.AppendBool(b, sourceForward, s.Forward), sourceOptions, string(s.Options))
}

func appendText(b []byte, number int, text string) []byte {
	if text == "" {
		return b
	}
	return mvccwire.AppendBytes(b, number, []byte(text))
}

func readSource(message []byte) (s Source, _ error) {
	if len(message) > MaxSource {
		return s, mvccwire.ErrMalformed
	}
	f := mvccwire.Fields{Rest: message}
	for f.Next() {
		switch f.Number {
		case sourceEndpoint:
			s.Endpoints = append(s.Endpoints, string(f.Bytes))
		case sourceCredentials:
			s.Credentials = string(f.Bytes)
		case sourceForward:
			s.Forward = f.Int != 0
		case sourceOptions:
			s.Options = append([]byte(nil), f.Bytes...)
		}
	}
	return s, f.Err
}

// These are the protobuf field numbers of an encoded Link.
const (
	linkState = iota + 1
	linkClusterID
	linkAuthRevision
	linkAttempt
	linkFinal
	linkSince
	linkCompared
	linkComparedAt
	linkSuccessor
	linkStagedParts
	linkStagedBytes
	linkStagedSum
	linkPromoted
	linkFenced
	linkUnlifted // repeated
	linkSource
	linkCause
	linkReason
	linkInherited
)

// appendInts appends numbers[i] as the protobuf field number i, for each i. Zeros are left out.
func appendInts(b []byte, numbers []int64) []byte {
	for field, n := range numbers {
		b = mvccwire.AppendInt(b, field, n)
	}
	return b
}

// Append appends the encoding of l, which is empty for the zero Link.
func (l Link) Append(b []byte) []byte {
	b = appendInts(b, []int64{
		linkState:        int64(l.State),
		linkClusterID:    int64(l.ClusterID),
		linkAuthRevision: int64(l.AuthRevision),
		linkAttempt:      int64(l.Attempt),
		linkFinal:        l.Final,
		linkSince:        l.Since,
		linkCompared:     l.Compared,
		linkComparedAt:   l.ComparedAt,
		linkSuccessor:    int64(l.Successor),
		linkStagedParts:  l.Staged.Parts,
		linkStagedBytes:  l.Staged.Bytes,
		linkStagedSum:    int64(l.Staged.Sum),
	})
	b = mvccwire.AppendBool(mvccwire.AppendBool(b, linkPromoted, l.Promoted), linkFenced, l.Fenced)
	for _, attempt := range l.Unlifted {
		b = mvccwire.AppendInt(b, linkUnlifted, int64(attempt))
	}
	// l.append is the method of the embedded Source.
	b = appendText(b, linkSource, string(l.append(nil)))
	b = appendText(appendText(b, linkCause, l.Cause), linkReason, l.Reason)
	return mvccwire.AppendBool(b, linkInherited, l.Inherited)
}

// Read decodes what Link.Append wrote. The result shares no memory with message.
func Read(message []byte) (Link, error) {
	// Decode puts each field at the index of its number: integers in n, and bytes in b.
	var n [linkInherited + 1]int64
	var b [linkReason + 1][]byte
	if len(message) == 0 {
		return Link{}, nil
	}
	if len(message) > MaxLink ||
		mvccwire.Decode(message, n[:], b[:]) != nil ||
		n[linkState] < int64(Copying) ||
		n[linkState] > int64(Diverged) {
		return Link{}, mvccwire.ErrMalformed
	}

	source, err := readSource(b[linkSource])
	l := Link{
		Source:       source,
		State:        State(n[linkState]),
		ClusterID:    uint64(n[linkClusterID]),
		AuthRevision: uint64(n[linkAuthRevision]),
		Attempt:      uint64(n[linkAttempt]),
		Final:        n[linkFinal],
		Promoted:     n[linkPromoted] != 0,
		Fenced:       n[linkFenced] != 0,
		Inherited:    n[linkInherited] != 0,
		Since:        n[linkSince],
		Cause:        string(b[linkCause]),
		Reason:       string(b[linkReason]),
		Compared:     n[linkCompared],
		ComparedAt:   n[linkComparedAt],
		Successor:    uint64(n[linkSuccessor]),
		Staged:       Staged{n[linkStagedParts], n[linkStagedBytes], uint64(n[linkStagedSum])},
	}
	// Decode keeps only one value of each field, so the repeated field needs a pass of its own.
	for f := (mvccwire.Fields{Rest: message}); f.Next(); {
		if f.Number == linkUnlifted {
			l.Unlifted = append(l.Unlifted, uint64(f.Int))
		}
	}
	if err != nil || len(l.Unlifted) > MaxUnlifted || len(l.Cause) > maxCause || len(l.Reason) > maxReason {
		return Link{}, mvccwire.ErrMalformed
	}
	return l, nil
}
