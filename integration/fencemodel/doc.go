// Package fencemodel explores the epoch fence exhaustively: every order in which three nodes of a
// small world can elect, commit, apply, crash, restart, and receive frames that are late, repeated,
// from an earlier incarnation of their sender, or forged.
//
// It hides how states are walked and kept. It drives the real code, epoch.Holder and
// catalog.View.After, by the rules of docs/internals/model/fence.pml and checks it against the
// properties of the same names, so that specification and code cannot drift apart: what spin proves
// of the specification is checked here in the code. ExploreRecovery does the same for
// docs/internals/model/recovery.pml, and ExploreInPlace for inplace.pml without its bucket.
//
//	broken := fencemodel.World{Terms: 2, Entries: 3, Crashes: 1, Forger: true}.Explore(fencemodel.Real)
package fencemodel
