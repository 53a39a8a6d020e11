package mvccwire

import (
	"bytes"
	"slices"
)

// KeyRange is one key or, if End is set, the keys from Key up to but without End.
type KeyRange struct{ Key, End []byte }

// Contains reports whether key is in r.
func (r KeyRange) Contains(key []byte) bool {
	if len(r.End) == 0 {
		return bytes.Equal(key, r.Key)
	}
	return bytes.Compare(key, r.Key) >= 0 && (string(r.End) == "\x00" || bytes.Compare(key, r.End) < 0)
}

// After returns the part of r that follows key. r must have an End.
func (r KeyRange) After(key []byte) KeyRange {
	return KeyRange{Key: append(bytes.Clone(key), 0), End: r.End}
}

// PrefixRange returns the keys that begin with prefix. For etcd, a zero byte is both the first key
// and the end of all keys.
func PrefixRange(prefix []byte) KeyRange {
	if len(prefix) == 0 {
		return KeyRange{Key: []byte{0}, End: []byte{0}}
	}
	for i, b := range slices.Backward(prefix) {
		if b < 0xff {
			// End is the prefix up to its last byte that can be incremented, plus one.
			return KeyRange{Key: prefix, End: append(bytes.Clone(prefix[:i]), b+1)}
		}
	}
	return KeyRange{Key: prefix, End: []byte{0}}
}
