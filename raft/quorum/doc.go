// Package quorum is the arithmetic of majorities: which value, such as a log index, a majority of
// voters has reached, and how a vote stands.
//
// A joint configuration needs a majority of the incoming and of the outgoing voters (thesis section
// 4.3). Two majorities of the same voters always overlap, and without voters nothing is agreed. A
// Tally is not safe for concurrent use.
//
//	commit := quorum.Joint(incoming, outgoing)  // the highest index that both majorities hold
//	votes.Grant(from)
//	if votes.Verdict(m.Voters, m.Outgoing) == quorum.Won { ... }
package quorum
