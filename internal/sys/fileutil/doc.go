// Package fileutil replaces files atomically, checks free disk space and the permissions of
// secrets, and compares paths or makes them absolute. What root creates through it gets the owner
// of its directory (inherit.go), so create every file and directory that is to last through this
// package.
//
// After an atomic replacement, a power cut leaves the old content or the new one, never a mixture.
//
// Free space is checked before a write. A commit that hits a full disk half way has an unknown
// outcome and halts its file until the next start, while one that was refused beforehand can be
// retried. Another writer may take the space after the check, so callers include a reserve.
package fileutil
