package diagnose

import (
	"hash/maphash"
	"strings"
	"sync/atomic"
	"time"

	"flotilla/internal/util/textutil"
)

// Peer describes the client at the other end of one connection. It is made once for the connection,
// so that recording a request need not format or allocate anything.
type Peer struct {
	identity Identity
	port     uint16
	seed     maphash.Seed
	hash     uint64
	// counted is set once Table.Count has counted this connection in Counts.Connects.
	counted atomic.Bool
}

// NewPeer returns the Peer of a connection from the client's given port. id.User must be the name
// in the client's certificate, if it has one.
func (r *Recorder) NewPeer(id Identity, port uint16) *Peer {
	id = Identity{
		User:   printable(id.User),
		Host:   id.Host,
		Serial: printable(id.Serial),
		Agent:  printable(id.Agent),
	}
	return &Peer{identity: id, port: port, seed: r.seed, hash: maphash.Comparable(r.seed, id)}
}

// printable returns a bounded copy of text that a client has chosen, with hidden characters
// spelled out.
func printable(text string) string {
	escaped := textutil.AppendEscaped(nil, []byte(text[:min(len(text), maxNameBytes+1)]), "")
	if len(escaped) > maxNameBytes {
		return strings.ToValidUTF8(string(escaped[:maxNameBytes]), "") + "..."
	}
	return string(escaped)
}

// Request describes a request that has ended, or the latest part of a stream. It is given to a
// Table, which holds the records of one keyspace's clients. The Table keeps none of its slices.
type Request struct {
	Peer *Peer
	// Login is the user who has logged in, if any.
	Login  string
	Method string
	// Key and End are the range of keys that the request names, like key and range_end in etcd's
	// API.
	Key, End []byte
	Counts
	Ended time.Time
}

// Detach replaces Key and End by copies, so that r no longer keeps the client's whole message in
// memory. Of a long key, it copies only the beginning that a record needs.
func (r *Request) Detach() {
	r.Key = append([]byte(nil), clipped(r.Key)...)
	r.End = append([]byte(nil), clipped(r.End)...)
}

// clipped cuts a key to maxKeyBytes, the length that is shown to operators, plus one byte. By that
// extra byte keyText, which formats the key, can tell that the key goes on.
func clipped(key []byte) []byte { return key[:min(len(key), maxKeyBytes+1)] }

// clientHash returns a hash of the client's identity. The seed is random, so no client can choose a
// name that collides with another's.
func (r *Request) clientHash() uint64 {
	if r.Login == "" {
		return r.Peer.hash
	}
	return r.Peer.hash ^ maphash.String(r.Peer.seed, r.Login)
}

// identityWith returns the identity of p. If login is not empty, it replaces the name from the
// certificate as the User.
func (p *Peer) identityWith(login string) Identity {
	id := p.identity
	if login != "" {
		id.User = printable(login)
	}
	return id
}
