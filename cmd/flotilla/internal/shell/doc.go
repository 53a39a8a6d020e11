// Package shell has what all commands share: the standard streams, tables and JSON, confirmations,
// and the readers of common flags and of files with secrets. It talks to no cluster.
package shell
