// Package kv is flotilla's default state machine: an ordered key-value map with compare-and-set and
// exactly-once writes.
//
// It is deterministic: machines that applied the same commands have the same Hash, however the
// commands were batched. Nothing here reads a clock, draws a random number or iterates over a
// Go map.
//
// Revisions: each successful write raises the group's revision by one, and a key remembers the
// revision of its last write. A precondition names the revision that a key must have, 0 for "must
// not exist". A restore or a recovery raises the group's revision above those of the lost writes.
//
// Sessions make it safe to send a write again. OpOpen opens one, and returns an id that is unique
// in the group. The client gives the writes of a session rising sequence numbers. The machine keeps
// the result of each write. If the same number arrives again, the machine returns the kept result
// and changes nothing.
//
// Each write also carries a mark (Command.Acked), below which the client will never retry. For
// example, the mark 8 lets the machine drop the results of the writes up to number 7.
//
// After a restore from a backup, the machine gives out again the session ids that were issued after
// the backup. Two clients may then have the same id. Clients start at a random sequence number, so
// that neither gets the other's results.
//
// When a limit on sessions (limits.go) is reached, the machine evicts the session whose last use
// lies furthest back in the log. That session's commands get StatusSessionExpired from then on.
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
