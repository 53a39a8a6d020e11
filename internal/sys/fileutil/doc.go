// Package fileutil replaces files atomically, checks free disk space and the permissions of
// secrets, and makes paths absolute.
//
// After an atomic replacement, a power cut leaves the old content or the new one, never a mixture.
//
// Free space is checked before a write. A commit that hits a full disk half way has an unknown
// outcome and halts its file until the next start, while one that was refused beforehand can be
// retried. Another writer may take the space after the check, so callers include a reserve.
package fileutil
