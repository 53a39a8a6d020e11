// Package fencemodel explores the epoch fence exhaustively. The epoch counts the leaders of group
// 0, every frame between nodes is stamped with it, and a node's fence refuses frames with an old
// stamp. The model tries every order in which three nodes can elect, commit, apply, crash, restart,
// and receive frames that are late, repeated, from an earlier incarnation of their sender,
// or forged.
//
// The package hides how states are visited and stored. It drives the real code, epoch.Holder and
// catalog.View.After, by the rules of integration/model/fence.pml, and checks the properties of
// the same names. The rules and the properties are written again here by hand, and a test compares
// only the names of the properties with the specification. So whoever changes a rule in one must
// change it in the other. ExploreRecovery does the same for integration/model/recovery.pml, and
// ExploreInPlace for inplace.pml without its bucket.
//
//	world := fencemodel.World{Terms: 2, Entries: 3, Crashes: 1, Forger: true}
//	states, violation := world.Explore(fencemodel.Real)
package fencemodel
