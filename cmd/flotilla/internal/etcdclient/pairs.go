package etcdclient

import (
	"fmt"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/internal/format/mvccwire"

	"github.com/urfave/cli/v2"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// This file reads keys from the command line, and formats keys, values and leases.

// PrefixFlag returns the flag that ReadKeys reads.
func PrefixFlag() cli.Flag {
	return cmdline.Toggle("prefix", "select every key that begins with KEY ('' for all)")
}

// ReadKeys returns the keys that the argument KEY, at index arg, and --prefix select. Its End is
// nil for a single key.
func ReadKeys(s *cmdline.Settings, arg int) mvccwire.KeyRange {
	if s.On("prefix") {
		return mvccwire.PrefixRange([]byte(s.Args[arg]))
	}
	return mvccwire.KeyRange{Key: ReadKey(s, arg)}
}

// ReadKey returns the argument KEY, at index arg, which must not be empty.
func ReadKey(s *cmdline.Settings, arg int) []byte {
	if s.Args[arg] == "" {
		s.Refuse("the key is empty")
	}
	return []byte(s.Args[arg])
}

// KeyJSON is the JSON form of a key. A key that is not valid UTF-8 is given in base64, and
// KeyEncoding then says so.
type KeyJSON struct {
	Key         string `json:"key"`
	KeyEncoding string `json:"key_encoding,omitempty"`
}

// KeyAsJSON returns the JSON form of key.
func KeyAsJSON(key []byte) KeyJSON {
	return KeyJSON{protocol.AsText(key), protocol.EncodingOf(key)}
}

// PairJSON is the JSON form of a key with its value. Revision is the revision of its last change,
// which etcd calls mod_revision.
type PairJSON struct {
	KeyJSON
	Value          string `json:"value"`
	Encoding       string `json:"encoding,omitempty"`
	Revision       int64  `json:"revision"`
	CreateRevision int64  `json:"create_revision,omitempty"`
	Version        int64  `json:"version,omitempty"`
	Lease          string `json:"lease,omitempty"`
}

// PairAsJSON returns the JSON form of p.
func PairAsJSON(p *mvccpb.KeyValue) PairJSON {
	return PairJSON{
		KeyAsJSON(p.Key), protocol.AsText(p.Value), protocol.EncodingOf(p.Value),
		p.ModRevision, p.CreateRevision, p.Version, LeaseID(p.Lease).String(),
	}
}

// LeaseID is written in hexadecimal, as etcdctl does, so that either program takes the ids of
// the other.
type LeaseID int64

// String returns "" for 0, which stands for no lease.
func (id LeaseID) String() string {
	if id == 0 {
		return ""
	}
	return fmt.Sprintf("%016x", int64(id))
}
