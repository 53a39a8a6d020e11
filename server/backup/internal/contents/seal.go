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

// A reader may use the inventory in place of a listing only if the inventory names every object
// that the newest states need. This file decides whether it does. The terms are:
//   - A part is one of the objects in which the inventory is stored.
//   - A stamp is what the store itself records about an object, such as when it received it.
//   - A seal is a record in a later part that declares a part complete. It holds the name of that
//     part and the hash of its stamp.
//
// A tool that copies a running backup may pair an old inventory with newer objects. But the copy of
// a part gets a new stamp. So copying breaks the seal, and readers of the copy list the folders.

// sealState is the result of checking the seals of an inventory.
type sealState int

const (
	unsealed    sealState = iota // no part has a seal
	sealsIntact                  // some part has a seal, and every such part matches its seal
	sealsBroken                  // some part does not match its seal
)

// sealOf returns the seal of the part with the given key, which was read while stamps was watching.
func sealOf(key string, stamps *storage.Stamps) records.Seal {
	return records.Seal{Part: path.Base(key), Stamp: sha256.Sum256([]byte(stamps.Of(key)))}
}

// brokenSeal returns a seal for the part with the given key that is invalid on purpose. No stamp
// has the zero hash.
func brokenSeal(key string) records.Seal { return records.Seal{Part: path.Base(key)} }

// checkSeals compares the seals that were found in parts with the stamps that the store reported
// while the parts were read.
//
// One matching seal is not enough. A broken seal beside it shows that a copy was laid over this
// folder, and that copy may have brought objects which no part lists.
func checkSeals(parts []bucket.Object, seals []records.Seal, stamps *storage.Stamps) sealState {
	state := unsealed
	for _, part := range parts {
		isForPart := func(s records.Seal) bool { return s.Part == path.Base(part.Key) }
		if !slices.ContainsFunc(seals, isForPart) {
			continue
		}
		if stamps.Of(part.Key) == "" || !slices.Contains(seals, sealOf(part.Key, stamps)) {
			return sealsBroken
		}
		state = sealsIntact
	}
	return state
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

// isMissingLastPart reports whether the part that was stored at the time last is lost. It is not
// lost if a later part exists, because a part is deleted only after a later one took over its
// entries (rule 3 in inventory.go).
func isMissingLastPart(parts []bucket.Object, last int64) bool {
	return !slices.ContainsFunc(parts, func(part bucket.Object) bool {
		at, _ := records.PackTime(part.Key)
		return at >= last
	})
}

// sealAfterLoss returns the seal to put into a new part that only adds to the inventory, and will
// be stored under key. Normally that is the zero seal, which means none.
//
// If the inventory lost its last part, it returns a broken seal. Once the new part is stored,
// isMissingLastPart can no longer detect the loss, and readers would trust the inventory again. The
// broken seal makes them list the folders until an audit replaces the inventory.
func (r *Reader) sealAfterLoss(ctx context.Context, key string) (records.Seal, error) {
	last := r.readLastPart(ctx)
	parts, err := ListInventory(ctx, r.Bucket, r.TimelineID)
	if err != nil || len(parts) == 0 || !isMissingLastPart(parts, last) {
		return records.Seal{}, err
	}
	return brokenSeal(key), nil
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
