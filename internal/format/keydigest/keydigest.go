// Package keydigest stands in for the public keys of a backup where they are only compared. A key
// may have 2,000 characters, and the catalog remembers the keys of 16 former locations.
package keydigest

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
)

// digestBytes is how much of a key's SHA-256 is kept.
const digestBytes = 8

// Of returns the digests of keys in hexadecimal, separated by spaces.
func Of(keys []string) string {
	var digests []string
	for _, key := range keys {
		sum := sha256.Sum256([]byte(key))
		digests = append(digests, hex.EncodeToString(sum[:digestBytes]))
	}
	return strings.Join(digests, " ")
}

// Dropped counts those of the digests that belong to none of keys, and all digests.
func Dropped(digests string, keys []string) (dropped, all int) {
	kept := strings.Fields(Of(keys))
	for digest := range strings.FieldsSeq(digests) {
		all++
		if !slices.Contains(kept, digest) {
			dropped++
		}
	}
	return dropped, all
}
