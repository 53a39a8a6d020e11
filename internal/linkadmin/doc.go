// Package linkadmin is what an operator sees of package link: its commands, and its part of the status and the metrics.
//
// The status is open to callers who may not read keys. So its texts name no key, while the replies of the commands may.
//
// # Files
//
//	commands.go  carries out the commands, as ops.Links
//	status.go    describes each link, and makes the findings
//	metrics.go   the metrics
package linkadmin
