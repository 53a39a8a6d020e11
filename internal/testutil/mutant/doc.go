// Package mutant lists known faults and plants them in copies of the source, to show that the tests
// find them.
//
// Each table_*.go holds the faults of one part of the product. A row names a file, a clean text and
// its faulty replacement:
//
//	{"raft/rebuilt.go", "c.commit < c.cfg.Since", "c.commit < c.cfg.Since && !FAULT"}
//
// FAULT is true only in a process that runs with this fault, so one compilation serves all faults.
// If FAULT is false, the faulty text must behave like the clean text.
// It may use the imports of its file, and mutant.If and mutant.Fixed of package active.
//
// The rows of table_lies.go are the exception: no test must find them (see Lies).
//
// If you rewrite or move a clean text, TestCleanTextsStandOnce fails. Update the row and run
// scripts/mutants.sh -quick NAME.
package mutant
