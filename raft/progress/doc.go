// Package progress tracks what a leader knows of one follower: up to which index their logs match
// (Match), which index to send next (Next), how much of what was sent is unacknowledged, and when
// the follower was last heard from.
//
// A Follower switches between the three states of replication (probe, replicate, snapshot). It also
// keeps the window, which records the appends that await an acknowledgement, and limits their
// number and their bytes. It guarantees that Match never falls, that Match < Next, that it allows
// no more entries while the window is full, and that an empty window counts 0 bytes.
//
// The package sends nothing and reads no log. The leader's Raft core, which is the only user of a
// Follower, asks it what may be sent, does the sending, and reports what has happened:
//
//	f := progress.New(id, progress.Voter, last+1, limits) // last is the leader's last index
//	if f.Room() > 0 { // the number of bytes that may be sent now
//		// Send an append with the entries from f.Next() to lastIndex, and then record it.
//		f.Sent(lastIndex, bytes, commit)
//	}
//	f.Acked(index) // the follower has acknowledged the entries up to index
package progress
