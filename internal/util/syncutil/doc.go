// Package syncutil has small tools for goroutines: waking one, sleeping until a context ends,
// keeping an atomic maximum, gathering requests into batches, and broadcasting to listeners.
package syncutil
