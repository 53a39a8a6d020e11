package backup

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"time"

	"flotilla"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/storage"
)

// watermark says how far the backup of a keyspace is known to be complete (ADR 0050).
//
// The backup of a keyspace is a chain of objects in the cluster's folder of a bucket: a base with
// the whole state, and the changes after it. Suppose that the chain ends at 10:00. The keyspace may
// have been idle since then. Or its later changes may never have been uploaded, or may have been
// lost from the bucket. The chain alone cannot tell these apart, but a watermark can.
//
// Watermarks are stored in the bucket by audits, which check that the folder has all that a restore
// needs, and by final flushes of the backup. A restore reads them (completeUntil).
type watermark struct {
	Group flotilla.GroupID
	// To is a log index of the keyspace. The folder has, at some time, had all changes up to that
	// index. Until is a time by which no command after To had been acknowledged to a client.
	To    flotilla.Index
	Until int64
	// Seen is when an audit last found every object that the keyspace's newest state needs. Until
	// and Seen are in Unix milliseconds, or 0.
	Seen int64
}

// watermarks has the watermark of each keyspace. The bucket may have several objects with
// watermarks, which a reader merges. An audit replaces them by one.
type watermarks map[flotilla.GroupID]watermark

// storedWatermarks is the content of an object of watermarks. In the object, the SHA-256 of the
// content follows it. Life is the id of the cluster's history that the folder belongs to, and
// Reaches are the watermarks.
type storedWatermarks struct {
	Format  uint8
	Life    wire.ClusterID
	Reaches []watermark
}

func watermarksFolder(c wire.ClusterID) string { return c.String() + "/whole/" }

func (marks watermarks) add(mark watermark) {
	old := marks[mark.Group]
	marks[mark.Group] = watermark{
		Group: mark.Group,
		To:    max(old.To, mark.To),
		Until: max(old.Until, mark.Until),
		Seen:  max(old.Seen, mark.Seen),
	}
}

// asOf drops the times that are in the future. They come from a clock that was ahead, and would win
// every merge with later, correct times.
func (mark watermark) asOf(now int64) watermark {
	if isFuture(mark.Until, now) {
		mark.Until = 0
	}
	if isFuture(mark.Seen, now) {
		mark.Seen = 0
	}
	return mark
}

// readWatermarks returns the merged watermarks of the folder, and the keys of their objects. It
// skips an object that is damaged, archived or gone. That is safe, because a missing watermark
// never makes a backup seem complete up to a later time.
func readWatermarks(
	ctx context.Context,
	b bucket.Bucket,
	life wire.ClusterID,
) (sum watermarks, keys []string, _ error) {
	sum = watermarks{}
	for o, err := range b.List(ctx, watermarksFolder(life)) {
		if err != nil {
			return nil, nil, fmt.Errorf("list %s: %w", watermarksFolder(life), err)
		}
		// Skip foreign objects. Those with watermarks are named like packs (see putWatermarks).
		if _, ours := packTime(o.Key); !ours {
			continue
		}

		keys = append(keys, o.Key)
		if o.Size <= sha256.Size || o.Size > maxIndexBytes {
			continue
		}

		content, err := fetch(ctx, b, o.Key, 0, o.Size)
		if errors.Is(err, bucket.ErrMissing) || errors.Is(err, storage.ErrArchived) {
			continue
		} else if err != nil {
			return nil, nil, fmt.Errorf("read %s: %w", o.Key, err)
		}

		var stored storedWatermarks
		body := content[:o.Size-sha256.Size]
		if sha256.Sum256(body) == [32]byte(content[len(body):]) &&
			codec.Unmarshal(body, &stored) == nil &&
			stored.Format == 1 &&
			stored.Life == life {
			for _, mark := range stored.Reaches {
				sum.add(mark.asOf(time.Now().UnixMilli()))
			}
		}
	}
	return sum, keys, nil
}

// putWatermarks stores marks as a new object. It takes the name that a pack, an object with
// changes, would get from this node at this time.
func (s *Shipper) putWatermarks(ctx context.Context, t *target, marks watermarks) error {
	body := codec.Marshal(&storedWatermarks{Format: 1, Life: t.cluster, Reaches: slices.Collect(maps.Values(marks))})
	sum := sha256.Sum256(body)
	name := path.Base(packKey(t.cluster, s.host.NodeID(), time.Now()))
	return t.bucket.Put(ctx, watermarksFolder(t.cluster)+name, bytes.NewReader(append(body, sum[:]...)))
}

// loadWatermarks learns when the keyspaces were last found complete. If that fails, the next audit
// finds out.
func (s *Shipper) loadWatermarks(ctx context.Context, t *target) {
	ctx, cancel := context.WithTimeout(ctx, shipInterval)
	defer cancel()
	marks, _, _ := readWatermarks(ctx, t.bucket, t.cluster)
	for _, mark := range marks {
		s.audits.setResult(auditResult{Group: mark.Group, Seen: mark.Seen})
	}
}

// completeUntil returns the time up to which the state at the end of chain c is known to have been
// the keyspace's state. That is the time of the chain's last change (c.end.Last), or the
// watermark's Until if that is later.
//
// It fails if the watermark has a higher index than the chain reaches. The folder then once had
// later changes, and has lost them. The watermarks must have been read before the chain was listed.
// Otherwise changes that were uploaded in between would seem lost.
func (marks watermarks) completeUntil(c chain) (time.Time, error) {
	mark := marks[c.base.Group]
	if mark.To > c.end.To {
		return timeAt(c.end.Last), fmt.Errorf(
			"%w: the objects of keyspace %s after %s were uploaded, but are missing; --revision %d gives what is left",
			ErrNoMoment,
			c.base.Name,
			formatTime(c.end.Last),
			c.end.Revision,
		)
	}
	return timeAt(max(c.end.Last, mark.Until)), nil
}
