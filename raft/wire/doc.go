// Package wire defines the types that all layers of flotilla share: identifiers, log entries, hard
// state, memberships, messages, log updates and errors.
//
// The values are plain data and may be copied. Their slices (Entry.Data, Message.Entries,
// Membership.Voters) must not be changed once the value has been passed on.
//
// The codec is a bounded subset of msgpack, without reflection. Each declared length is compared
// with the bytes left before anything is allocated. It serves the hot path; other records are
// structs that the library encodes. FORMAT.md has the byte tables.
package wire
