package records

import (
	"crypto/sha256"

	"flotilla/catalog"
	"flotilla/internal/format/record"
)

// Limits holds the bounds that the tags of the records name. They are the same as in the catalog.
var Limits = record.Limits{
	"name":       63,
	"text":       512,
	"seconds":    catalog.Never,
	"recipients": catalog.MaxRecipients,
	"recipient":  4 << 10,
}

var codec = record.Codec{Limits: Limits}

// withChecksum returns content, followed by its SHA-256.
func withChecksum(content []byte) []byte {
	sum := sha256.Sum256(content)
	return append(content, sum[:]...)
}

// withoutChecksum is the reverse of withChecksum.
func withoutChecksum(object []byte) (content []byte, isIntact bool) {
	sumAt := len(object) - sha256.Size
	if sumAt < 0 {
		return nil, false
	}
	return object[:sumAt], sha256.Sum256(object[:sumAt]) == [sha256.Size]byte(object[sumAt:])
}

// decodeChecked decodes into v an object that consists of a record and its SHA-256.
func decodeChecked(object []byte, v any) (isIntact bool) {
	content, isIntact := withoutChecksum(object)
	return isIntact && codec.Unmarshal(content, v) == nil
}
