package backup

import (
	"crypto/sha256"
	"path"
	"slices"

	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/storage"
)

// seal says that a part of the inventory is complete, and is valid only where it was written.
//
// The order of writes that keeps the inventory complete does not hold in a copy of a running
// backup. Tools copy objects in any order and over minutes, so a copy may have an old inventory
// beside newer objects. Nothing in the content shows that, short of listing the folders. So a seal
// has the stamp that the store has given the part (see storage.Stamps), which a copy of the part
// does not get. The stamp is known only once the part is stored, so the seal follows in a part of
// its own.
type seal struct {
	// Part is the name of the sealed part in its folder. It is empty in a part that is no seal.
	Part string `max:"name"`
	// Stamp is the SHA-256 of that part's stamp.
	Stamp [sha256.Size]byte
}

// sealOf returns the seal of the part with the given key, which has been read under stamps.
func sealOf(key string, stamps *storage.Stamps) seal {
	return seal{Part: path.Base(key), Stamp: sha256.Sum256([]byte(stamps.Of(key)))}
}

// isSealed reports whether the parts are a complete inventory. seals are those that the parts
// contain, and stamps has watched the parts being read.
//
// One seal that fits is not enough. A seal that does not fit shows that a copy was laid over this
// folder, and that copy may have brought objects which no part lists.
func isSealed(parts []bucket.Object, seals []seal, stamps *storage.Stamps) bool {
	sealed := false
	for _, part := range parts {
		isForPart := func(s seal) bool { return s.Part == path.Base(part.Key) }
		if !slices.ContainsFunc(seals, isForPart) {
			continue
		}
		if stamps.Of(part.Key) == "" || !slices.Contains(seals, sealOf(part.Key, stamps)) {
			return false
		}
		sealed = true
	}
	return sealed
}
