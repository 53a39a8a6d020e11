// Package kv is flotilla's default state machine: an ordered key-value map with compare-and-set and
// exactly-once writes.
//
// It is deterministic: machines that applied the same commands have the same Hash, however the
// commands were batched. Nothing here reads a clock, draws a random number or iterates over a
// Go map.
//
// Revisions: each successful write raises the group's revision by one, and a key remembers the
// revision of its last write. A precondition names the revision that a key must have, 0 for "must
// not exist".
//
// Sessions: OpOpen returns an id that is unique in the group. Each command of a session carries a
// rising sequence number, and a mark below which the client will never retry. The result of a
// sequence is kept until the mark passes it. A repeated sequence gets the kept result and changes
// nothing. A state restored from a backup reissues later ids, so clients start at a random
// sequence. When a bound of limits.go is reached, the least recently used session (in log order) is
// evicted; its commands get StatusSessionExpired from then on.
//
// Snapshots: Freeze is cheap, and Restore is all or nothing. Equal states encode to equal bytes.
//
// A Machine has no lock, because a multiraft.StateMachine has one owner. Example:
//
//	m := kv.New()
//	put := kv.Command{Op: kv.OpPut, Key: []byte("a"), Value: []byte("1")}
//	put.Require = kv.AtRevision(0)
//	data := kv.AppendCommand(nil, &put)
//	results, err := m.Apply([]multiraft.Command{{Index: 1, Term: 1, Data: data}})
package kv
