package framing

import (
	"encoding/binary"
	"fmt"
	"io"
	"math"

	"flotilla/raft/wire"
)

// prefaceMagic begins every stream from one node to another. Its last byte is the version of the
// preface's format.
var prefaceMagic = [4]byte{'F', 'L', 'P', 1}

// On the wire, a preface is prefaceMagic, a length of two bytes, and a MessagePack array of fields.
// The array has grown from release to release. These are its fields, counted from 1:
//   - 1 to 10 are in every preface, and end with Seen.
//   - 11 is Registration, which this build always sends.
//   - 12 has Profile.Keyspaces and Profile.EtcdAddr. It is sent unless the Profile is zero.
//   - 13 is Profile.Upgraded. It is sent if it is true.
//   - 14 is Profile.Level. It is sent if Upgraded is true and Level is not 0.
//   - 15 is Profile.Machine. It is sent with Level, unless it is 0.
//   - 16 is Registration.Founded. It is sent with Level, unless it is 0, and 15 is then sent too.
//
// A reader skips any fields that a later release appends.
const (
	minPrefaceFields     = 10
	fieldsWithoutProfile = 11 // up to and including Registration
	fieldsWithProfile    = 12
	fieldsWithUpgraded   = 13
	fieldsWithLevel      = 14
	fieldsWithMachine    = 15
	fieldsWithFounding   = 16
)

// Preface is the first thing that a node writes on each stream to a peer. It identifies the node,
// its process and the stream's lane, which is the kind of traffic that the stream carries.
// Generation identifies the node's data directory, and Incarnation counts the starts from that
// directory. quictransport/FORMAT.md has the layout.
type Preface struct {
	Cluster     wire.ClusterID
	Node        wire.NodeID
	Incarnation wire.Incarnation
	Generation  wire.Generation
	// Boot is drawn at random at each start of the process. If a node connects twice with the same
	// Incarnation, Boot tells whether that is one process or two with copies of one data directory.
	Boot uint64
	Lane Lane
	// Index tells apart the streams that have the same Lane. It counts from 0.
	Index uint8
	// Versions is the range of versions of the wire protocol that the sender speaks.
	Versions Versions
	// KeepsStarts says that the sender remembers the starts of its peers' processes. Seen is then
	// the latest start from the receiver's data directory that the sender knows of. If the
	// receiver's directory has no record of that start, the receiver knows that the directory was
	// reverted to an older copy.
	KeepsStarts bool
	Seen        wire.Start
	// Registration says which data directory the sender's catalog has registered for the receiver,
	// and how far that catalog has got. It is zero in a preface from an older release.
	Registration wire.Registration
	Profile      Profile
}

// Profile describes the features of a node's program. It is zero in a preface from an older
// release.
type Profile struct {
	// Keyspaces says that the node hosts keyspaces.
	Keyspaces bool
	// EtcdAddr is the address at which the node serves etcd's clients. It has at most
	// MaxEtcdAddr bytes.
	EtcdAddr string
	// Upgraded says that the program is later than version 0.2.
	Upgraded bool
	// Level is the highest upgrade level that the program knows, or 0 from versions before 0.4. It
	// is sent only with Upgraded.
	Level uint8
	// Machine is the highest version of the embedding program's state machines that it knows. It is
	// sent only with Level.
	Machine uint32
}

// MaxEtcdAddr bounds Profile.EtcdAddr. It leaves half of a preface to the other fields.
const MaxEtcdAddr = maxPreface / 2

// Versions is an inclusive range of wire versions.
type Versions struct{ Min, Max uint64 }

// Negotiate returns the highest version that is in both ranges, and whether there is one.
func (v Versions) Negotiate(o Versions) (uint64, bool) {
	lo, hi := max(v.Min, o.Min), min(v.Max, o.Max)
	return hi, lo <= hi && lo >= 1
}

// Append appends the encoded preface.
func (p *Preface) Append(dst []byte) []byte {
	dst = append(dst, prefaceMagic[:]...)
	lengthAt := len(dst)
	dst = append(dst, 0, 0) // the length, which is filled in at the end

	fields := p.fieldCount()
	dst = wire.AppendArray(dst, fields)
	dst = wire.AppendBytes(dst, p.Cluster[:])
	dst = wire.AppendUint(dst, uint64(p.Node))
	dst = wire.AppendUint(dst, uint64(p.Incarnation))
	dst = wire.AppendUint(dst, uint64(p.Generation))
	dst = wire.AppendUint(dst, p.Boot)
	dst = wire.AppendUint(dst, uint64(p.Lane))
	dst = wire.AppendUint(dst, uint64(p.Index))
	dst = wire.AppendUint(dst, p.Versions.Min)
	dst = wire.AppendUint(dst, p.Versions.Max)
	if p.KeepsStarts {
		dst = wire.AppendStart(dst, p.Seen)
	} else {
		dst = wire.AppendNil(dst)
	}

	dst = wire.AppendArray(dst, 2)
	dst = wire.AppendUint(dst, uint64(p.Registration.Applied))
	dst = wire.AppendUint(dst, uint64(p.Registration.Peer))
	if fields >= fieldsWithProfile {
		dst = wire.AppendArray(dst, 2)
		dst = wire.AppendBool(dst, p.Profile.Keyspaces)
		dst = wire.AppendString(dst, p.Profile.EtcdAddr)
	}
	if fields >= fieldsWithUpgraded {
		dst = wire.AppendBool(dst, true)
	}
	if fields >= fieldsWithLevel {
		dst = wire.AppendUint(dst, uint64(p.Profile.Level))
	}
	if fields >= fieldsWithMachine {
		dst = wire.AppendUint(dst, uint64(p.Profile.Machine))
	}
	if fields >= fieldsWithFounding {
		dst = wire.AppendUint(dst, uint64(p.Registration.Founded))
	}
	binary.BigEndian.PutUint16(dst[lengthAt:], uint16(len(dst)-lengthAt-2))
	return dst
}

// fieldCount returns how many fields the encoding of p has.
func (p *Preface) fieldCount() int {
	switch {
	case p.Profile == (Profile{}):
		return fieldsWithoutProfile
	case !p.Profile.Upgraded:
		return fieldsWithProfile
	case p.Profile.Level == 0:
		return fieldsWithUpgraded
	case p.Registration.Founded != wire.FoundingUnknown:
		return fieldsWithFounding
	case p.Profile.Machine == 0:
		return fieldsWithLevel
	}
	return fieldsWithMachine
}

// ReadPreface reads one preface from r, and nothing beyond it. An error wraps either ErrBadFrame or
// an error of r.
func ReadPreface(r io.Reader) (Preface, error) {
	var head [6]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return Preface{}, fmt.Errorf("read preface: %w", err)
	}
	if [4]byte(head[:4]) != prefaceMagic {
		return Preface{}, fmt.Errorf("preface begins with %x, want %x: %w", head[:4], prefaceMagic, ErrBadFrame)
	}
	n := int(binary.BigEndian.Uint16(head[4:]))
	if n > maxPreface {
		return Preface{}, fmt.Errorf("preface of %d bytes, at most %d: %w", n, maxPreface, ErrBadFrame)
	}
	body := make([]byte, n)
	if _, err := io.ReadFull(r, body); err != nil {
		return Preface{}, fmt.Errorf("read preface: %w", err)
	}
	return parsePreface(body)
}

// Confirms checks that later, the preface of another stream of the same connection, comes from the
// same process as p. It returns an error if the two differ in more than Lane and Index.
func (p *Preface) Confirms(later *Preface) error {
	same := *p
	same.Lane, same.Index = later.Lane, later.Index
	if same != *later {
		return fmt.Errorf("lane %d.%d contradicts the first preface: %w", later.Lane, later.Index, ErrBadFrame)
	}
	return nil
}

// parsePreface parses the array of fields, which follows the magic and the length.
func parsePreface(body []byte) (Preface, error) {
	// The reader keeps its first error, so one check at the end is enough.
	r := wire.NewReader(body)
	fields := r.ArrayLen(maxPreface)
	if fields < minPrefaceFields && r.Err() == nil {
		r.Fail("preface", wire.ErrInvalid)
	}

	cluster := r.Bytes()
	p := Preface{
		Node:        wire.NodeID(r.UintMax(uint64(wire.MaxNodeID))),
		Incarnation: wire.Incarnation(r.Uint()),
		Generation:  wire.Generation(r.Uint()),
		Boot:        r.Uint(),
		Lane:        Lane(r.UintMax(0xff)),
		Index:       uint8(r.UintMax(0xff)),
		Versions:    Versions{Min: r.Uint(), Max: r.Uint()},
	}
	p.KeepsStarts = !r.Nil()
	if p.KeepsStarts {
		p.Seen = wire.ReadStart(r)
	}

	// Read those of the fields 11 to 16 that the sender has sent.
	if fields > minPrefaceFields {
		r.Array(2)
		p.Registration = wire.Registration{Applied: wire.Index(r.Uint()), Peer: wire.Generation(r.Uint())}
	}
	if fields >= fieldsWithProfile {
		r.Array(2)
		p.Profile = Profile{Keyspaces: r.Bool(), EtcdAddr: r.String(MaxEtcdAddr)}
	}
	if fields >= fieldsWithUpgraded {
		p.Profile.Upgraded = r.Bool()
	}
	if fields >= fieldsWithLevel && p.Profile.Upgraded {
		p.Profile.Level = uint8(r.UintMax(0xff))
	}
	if fields >= fieldsWithMachine && p.Profile.Level != 0 {
		p.Profile.Machine = uint32(r.UintMax(math.MaxUint32))
	}
	if fields >= fieldsWithFounding && p.Profile.Level != 0 {
		p.Registration.Founded = wire.Founding(r.Uint())
	}

	if r.Err() == nil && (len(cluster) != len(p.Cluster) || p.Node == wire.NoNode) {
		r.Fail("preface", wire.ErrInvalid)
	}
	if err := r.Err(); err != nil {
		return Preface{}, fmt.Errorf("parse preface: %w: %w", err, ErrBadFrame)
	}
	copy(p.Cluster[:], cluster)
	return p, nil
}
