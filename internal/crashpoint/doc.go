// Package crashpoint kills the process at a named step, as kill -9 would. Tests use it to hit a window of microseconds in a real
// process.
//
// With the build tag "crashpoints", Here kills the process at the point that FLOTILLA_CRASH_AT names. Without the tag, Here
// compiles to nothing.
package crashpoint

// Point names a step.
type Point string

// The steps of receiving and installing a snapshot; see snapshotstream/DESIGN.md.
const (
	ReceiveBegun    Point = "receive-begun"    // the partial file and its mark exist, with no chunk yet
	ReceiveChunk    Point = "receive-chunk"    // a chunk is written, but its window is not marked
	ReceiveMarked   Point = "receive-marked"   // a window is durable and marked
	ReceiveVerified Point = "receive-verified" // the file is verified, but not sealed
	ReceiveSealed   Point = "receive-sealed"   // the file is sealed, but not renamed
	ReceiveRenamed  Point = "receive-renamed"  // the file is renamed, but no directory is synced
	ReceiveHeld     Point = "receive-held"     // the file is durable, and its mark still exists
	InstallBegun    Point = "install-begun"    // the core knows of the snapshot, the machine does not
	InstallRestored Point = "install-restored" // the machine is restored, but the log is not reset
	InstallMoved    Point = "install-moved"    // the log is reset, but that is not reported yet
)

// All returns the points in the order that an install passes them.
func All() []Point {
	return []Point{
		ReceiveBegun, ReceiveChunk, ReceiveMarked, ReceiveVerified, ReceiveSealed, ReceiveRenamed, ReceiveHeld,
		InstallBegun, InstallRestored, InstallMoved,
	}
}

// Variable is the environment variable that names the point to crash at.
const Variable = "FLOTILLA_CRASH_AT"
