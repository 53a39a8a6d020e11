// Package level defines upgrade levels. They ensure that, while a cluster runs several versions of
// flotilla, no node meets a command or a format that it cannot read.
//
// Each level is a set of commands and formats, and includes the levels below it. A program knows
// all levels up to its constant Top. A cluster is at one level, which group 0 stores
// (catalog.View.Level). These rules hold:
//
//  1. table.go assigns a level to every command of group 0, optional field of its records, setting,
//     operation of a keyspace and stored format. Anything that is missing from the table is treated
//     as needing Top, and fails a test.
//  2. Nothing above the cluster's level is proposed or written. So a node can be downgraded to any
//     program that knows that level. The exceptions are a few small files and the mark of an
//     export, which are written at any level because older programs ignore them.
//  3. A cluster's level never falls. It rises only when every node knows the new level, and from
//     then on older programs are refused.
//  4. A cluster below MinServing rises to it by itself, and this program serves no client until
//     then. So only the replay of group 0's log and the readers of old files know the levels below
//     it.
//  5. Once a cluster is in use, only the operator can raise its level above MinServing. A new
//     cluster begins at Top.
//
// DESIGN.md#upgrade-levels has the reasons, and CONTRIBUTING.md the steps for
// adding a level.
package level

import "fmt"

// Level is an upgrade level.
type Level uint8

// These are the levels. Their numbers are stored and sent, and never change. Zero is not a
// valid level.
const (
	// Base is the level of version 0.1.
	Base Level = 1
	// Keyspaces is the level of version 0.2, which adds keyspaces.
	Keyspaces Level = 2
	// Tenants is the level of version 0.3, which adds users, trusted CAs, revocations, zones,
	// settings and the continuous backup.
	Tenants Level = 3
	// Numbered is the level of version 0.4.
	Numbered Level = 4
	// Version05 is the level of version 0.5.
	Version05 Level = 5
	// Version06 is the level of version 0.6.
	Version06 Level = 6
	// Version07 is the level of version 0.7.
	Version07 Level = 7
	// Version08 is the level of version 0.8.
	Version08 Level = 8
	// Version09 is the level of version 0.9.
	Version09 Level = 9
	// Version10 is the level of version 0.10.
	Version10 Level = 10
	// Version11 is the level of version 0.11.
	Version11 Level = 11

	// Top is the highest level that this program knows.
	Top = Version11
	// MinServing is the lowest level at which a cluster serves. It is the top level of the oldest
	// release whose nodes may run beside this program.
	MinServing = Version10
)

// FinalizeCommand is the command with which an operator raises a cluster's level. Error messages
// quote it.
const FinalizeCommand = "flotilla cluster upgrade --finalize"

// Release returns the first version of flotilla that knows l, which must be a level up to Top.
func (l Level) Release() string { return table[l].release }

// Summary describes what l adds to the level below it. l must not be above Top.
func (l Level) Summary() string { return table[l].summary }

// TooLowFor returns the message with which a cluster at level l refuses a feature that needs the
// higher level needed. what names the feature.
func (l Level) TooLowFor(needed Level, what string) string {
	return fmt.Sprintf("%s needs upgrade level %d, and the cluster is at level %d: once all nodes are upgraded, run `%s`",
		what, needed, l, FinalizeCommand)
}
