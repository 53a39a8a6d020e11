//go:build !crashpoints

package crashpoint

// Here does nothing in this build.
func Here(Point) {}
