// Package connect gives a command its connection to a cluster over the native protocol. It also
// asks the cluster what a command would give up (costs.go, review.go, laterwrites.go) and whose
// rights it would change (sideeffects.go), so that a person can be asked first. The answer then
// holds only for the tenants that the person has seen (seen.go).
//
// It warns of the command's own certificate (certificate.go), and of renewals that escape a
// revocation (renewals.go).
package connect
