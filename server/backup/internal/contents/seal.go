package contents

import (
	"context"
	"crypto/sha256"
	"path"
	"slices"

	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/storage"
)

// sealOf returns the seal of the part with the given key, which was read while stamps was watching.
func sealOf(key string, stamps *storage.Stamps) records.Seal {
	return records.Seal{Part: path.Base(key), Stamp: sha256.Sum256([]byte(stamps.Of(key)))}
}

// isSealed reports whether the parts are a complete inventory, or else whether a seal is broken.
// seals are those that the parts contain, and stamps watched the parts being read.
//
// One seal that fits is not enough. A seal that does not fit shows that a copy was laid over this
// folder, and that copy may have brought objects which no part lists.
func isSealed(parts []bucket.Object, seals []records.Seal, stamps *storage.Stamps) (sealed, broken bool) {
	for _, part := range parts {
		isForPart := func(s records.Seal) bool { return s.Part == path.Base(part.Key) }
		if !slices.ContainsFunc(seals, isForPart) {
			continue
		}
		if stamps.Of(part.Key) == "" || !slices.Contains(seals, sealOf(part.Key, stamps)) {
			return false, true
		}
		sealed = true
	}
	return sealed, false
}

// A seal cannot show that the bucket lost a later part, or that the folder of the inventory was
// rolled back to earlier versions of its objects. So the time of the part that was stored last is
// also noted outside that folder, before the packs or parts that it replaces are deleted.

func noteLastPart(ctx context.Context, b bucket.Bucket, timeline wire.ClusterID, key string) error {
	at, _ := records.PackTime(key)
	return PutNamed(ctx, b, records.LastPartKey(timeline), records.EncodeLastPart(at))
}

// readLastPart returns the time that noteLastPart stored. It returns 0 if there is none, as in a
// backup of version 0.6, or if it cannot be read.
func (r *Reader) readLastPart(ctx context.Context) int64 {
	text, _ := r.Fetch(ctx, records.LastPartKey(r.TimelineID), 0, records.LastPartDigits)
	return records.DecodeLastPart(text)
}

// isMissingLastPart reports whether all parts are older than the one that was stored at the time
// last. A later part covers that one, as the rules of the inventory demand.
func isMissingLastPart(parts []bucket.Object, last int64) bool {
	return !slices.ContainsFunc(parts, func(part bucket.Object) bool {
		at, _ := records.PackTime(part.Key)
		return at >= last
	})
}

// sealAfterLoss returns the seal for a part that is not complete, and will be stored under key.
// That is none, unless the inventory lost its last part. The new part would then hide the loss, by
// being later than the note. So it gets a seal that does not fit, and readers list until an audit.
func (r *Reader) sealAfterLoss(ctx context.Context, key string) (records.Seal, error) {
	last := r.readLastPart(ctx)
	parts, err := ListInventory(ctx, r.Bucket, r.TimelineID)
	if err != nil || len(parts) == 0 || !isMissingLastPart(parts, last) {
		return records.Seal{}, err
	}
	return records.Seal{Part: path.Base(key)}, nil
}

// whyIncomplete tells the operator why a reader cannot use the inventory v, which is not complete.
func (v *Inventory) whyIncomplete() string {
	if v.rolledBack {
		return "its inventory has lost its latest part"
	}
	if v.sealBroken {
		return "the seal of its inventory is broken: the backup was copied, " +
			"or its files have got another owner or mode, or the nodes use another S3 endpoint"
	}
	return "no audit at upgrade level 6 has sealed its inventory"
}
