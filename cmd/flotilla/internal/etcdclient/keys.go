package etcdclient

import "bytes"

// KeyRange is one key or, if End is set, the keys from Key up to but without End.
type KeyRange struct{ Key, End []byte }

// PrefixRange returns the keys that begin with prefix. For etcd, a zero byte is both the first key
// and the end of all keys.
func PrefixRange(prefix []byte) KeyRange {
	if len(prefix) == 0 {
		return KeyRange{Key: []byte{0}, End: []byte{0}}
	}
	for i := len(prefix) - 1; i >= 0; i-- {
		if prefix[i] < 0xff {
			// End is the prefix up to its last byte that can be incremented, plus one.
			return KeyRange{Key: prefix, End: append(bytes.Clone(prefix[:i]), prefix[i]+1)}
		}
	}
	return KeyRange{Key: prefix, End: []byte{0}}
}
