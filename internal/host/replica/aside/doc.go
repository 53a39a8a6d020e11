// Package aside keeps the files that a node has given up, in numbered folders below its data
// directory. A folder has the layout of a data directory, so the offline commands read it:
//
//	aside/3/            a folder that is whole
//	aside/3/reason      why and when it was made
//	aside/4.moving/     a folder that Move is filling
//	aside/4.linking/    a folder that Link is filling
//	aside/.discarded-2/ what Discard leaves, so that the number is not used again
//
// A part of the data directory, such as log/, may lie on a volume of its own, as a mount point or
// behind a symbolic link. Its files cannot leave that volume without a copy, for which there may be
// no space. They go to log/aside/3/, and aside/3/log is a symbolic link to that place. If
// aside/ itself lies on another volume, that holds for every part that is a directory.
//
// Only Discard removes data, and nothing expires. A step that fails, for example on a full disk,
// leaves each file in its old place or in its new one.
//
// The files:
//   - folder.go: the names of folders, and listing them.
//   - record.go: the file reason.
//   - move.go: Move, and Resume, which finishes what a crash has interrupted.
//   - link.go: Link.
//   - discard.go: Discard.
//   - label.go: the labels with which an operator has told the node to start empty.
//   - volume.go: parts that lie on a volume of their own.
//   - spare.go: the parts that are files, if aside/ lies on a volume of its own.
package aside
