//go:build !unix

package bucket

import "os"

// fileStamp returns no stamp: nothing tells a file from its copy here.
func fileStamp(*os.File) string { return "" }
