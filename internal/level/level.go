// Package level numbers what a cluster may write, so that no node meets a command or a format that it cannot read.
package level

// Level is an upgrade level. A program knows all levels up to its Top, and a cluster is at one of them.
type Level uint8

// The levels. The numbers are stored and sent, and never change. Zero is no level.
const (
	// Base is what version 0.1 knows.
	Base Level = 1
	// Keyspaces is what version 0.2 knows.
	Keyspaces Level = 2
	// Tenants is what version 0.3 knows: users, trusted CAs, revocations, zones, settings and the continuous backup.
	Tenants Level = 3
	// Numbered is the first level of version 0.4, and the first that only the operator can take a cluster to.
	Numbered Level = 4

	// Top is the highest level that this program knows.
	Top = Numbered
)
