// Package preflight guards the commands that give something up: a node, the quorum of a group, or a
// whole cluster (internal/operator/DESIGN.md#preflight-checks).
//
// A node knows only whom it reaches itself, and a node that is cut off takes all others for dead.
// The machine that runs the command often sees more. So the command asks every node that it can
// reach for its own report. That is a preflight check, which Client.Preflight of package client
// carries out. The rules here judge the answers, and refuse if what would be given up is among
// them.
//
// A command makes one preflight check before it shows its plan, and another before its first
// change.
//
// The files:
//
//	answers.go  what a preflight check has found
//	rules.go    the rule for each thing that can be given up
//	refusal.go  the error, which says what has answered
//	check.go    makes a preflight check, and applies a rule
package preflight
