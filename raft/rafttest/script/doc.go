// Package script runs transcripts: scenarios of a Raft group, written command by command
// (raft/testdata/*.txt), each about one guarantee or one known bug of Raft implementations.
//
// The package parses the commands and carries them out on a rafttest.Cluster. Nothing happens in
// that cluster unless a command says so. A transcript therefore shows every message, write and step
// that matters, and a reader can compare it with Ongaro's Raft thesis. The invariants of rafttest
// are checked throughout; a broken one shows as a line that begins with VIOLATION.
//
//	s := script.New()
//	fmt.Print(s.Run("nodes", []script.Arg{{Key: "3"}}))
//	fmt.Print(s.Run("campaign", []script.Arg{{Key: "1"}}))
//
// A Script is not safe for concurrent use.
package script
