// Package cluster has the commands that show and change the cluster as a whole, its nodes and
// its groups.
//
// # Files
//
//	status.go        status; statusscreen.go has its short form, for a terminal
//	statuspaths.go   the round trips and losses in both forms
//	cluster.go       cluster get, set, confirm and upgrade
//	recover.go       cluster recover; recovertext.go has its output
//	apply.go         apply and cluster dump
//	applyquota.go    the quotas that apply refuses, and those that it forces
//	member.go        member; canstop.go has member can-stop
//	removal.go       says what a drain or a removal costs
//	wait.go          polls the status for --wait, and prints a node or a group
//	group.go         group
//	debug.go         debug bundle
//	kubernetes.go    the jobs of the Helm chart, whose work is in flotilla/internal/operator/helm
//	kubernetesdisaster.go  its jobs that recover and restore, and the advice that leads to them
package cluster
