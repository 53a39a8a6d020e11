package saved

import "io"

// EmptyKV is the state of a new machine of package kv, in version 1 of its format
// (internal/format/FORMAT.md). It is spelled out so that a client need not import that package.
const EmptyKV = "\x95\x01\x00\x00\x00\x00"

// WriteEmptyKV writes EmptyKV. It fits State.Write.
func WriteEmptyKV(w io.Writer) error {
	_, err := io.WriteString(w, EmptyKV)
	return err
}
