// Package level numbers what a cluster may write, so that no node meets a command or a format that
// it cannot read.
//
// A program knows all levels up to its Top. A cluster is at one level, which group 0 stores
// (catalog.View.Level). These rules hold:
//
//  1. Every command of group 0, optional field of its records, setting, operation of a keyspace and
//     stored format has a level in table.go. What is missing there counts as Top, and fails a test.
//  2. Nothing above the cluster's level is proposed or written. So a node can go back to any
//     program that knows that level. Only a few small files of level 3, which older programs
//     ignore, are written at any level.
//  3. The level never falls. It rises only when every node knows the new one, and from then on
//     older programs are refused.
//  4. Above LastAutomatic, only the operator raises the level of a cluster that has served. A new
//     cluster begins at Top.
//
// docs/internals/adr/0018-upgrade-levels.md has the reasons, and CONTRIBUTING.md the steps for
// adding a level.
package level

import "fmt"

// Level is an upgrade level.
type Level uint8

// The levels. The numbers are stored and sent, and never change. Zero is no level.
const (
	// Base is what version 0.1 knows.
	Base Level = 1
	// Keyspaces is what version 0.2 knows.
	Keyspaces Level = 2
	// Tenants is what version 0.3 knows: users, trusted CAs, revocations, zones, settings and the
	// continuous backup.
	Tenants Level = 3
	// Numbered is what version 0.4 knows. It is the first level that only the operator can take a
	// cluster to.
	Numbered Level = 4
	// Version05 is the level of version 0.5.
	Version05 Level = 5
	// Version06 is the level of version 0.6.
	Version06 Level = 6

	// Top is the highest level that this program knows.
	Top = Version06
	// LastAutomatic is the highest level that a cluster reaches by the first use of one of its
	// features, as released versions promise.
	LastAutomatic = Tenants
)

// FinalizeCommand raises a cluster's level. Messages name it as the next step.
const FinalizeCommand = "flotilla cluster upgrade --finalize"

// Release returns the first version of flotilla that knows l, which must be a level up to Top.
func (l Level) Release() string { return table[l].release }

// Summary says in words what l adds. It must be a level up to Top.
func (l Level) Summary() string { return table[l].summary }

// TooLowFor returns the message with which a cluster at level l refuses a feature, named by what,
// that needs a higher level.
func (l Level) TooLowFor(needed Level, what string) string {
	return fmt.Sprintf("%s needs upgrade level %d, and the cluster is at level %d: once all nodes are upgraded, run `%s`",
		what, needed, l, FinalizeCommand)
}
