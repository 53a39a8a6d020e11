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
)

// watermark says how far the backup of a keyspace is known to be complete. The pieces alone cannot
// tell an idle keyspace from one whose last changes were never shipped, or are lost.
type watermark struct {
	Group flotilla.GroupID
	// The folder has had the keyspace up to the index To. No later command was acknowledged by the
	// time Until.
	To    flotilla.Index
	Until int64
	// Seen is when an audit last found all that its newest state needs. Both times are in Unix
	// milliseconds, or 0.
	Seen int64
}

// watermarks has the watermark of each keyspace. The folder may have several such objects, which
// are merged. An audit replaces them by one.
type watermarks map[flotilla.GroupID]watermark

// storedWatermarks is the content of an object of watermarks. Its SHA-256 follows it.
type storedWatermarks struct {
	Format  uint8
	Life    wire.ClusterID
	Reaches []watermark
}

func watermarksFolder(c wire.ClusterID) string { return c.String() + "/whole/" }

func (r watermarks) add(x watermark) {
	old := r[x.Group]
	r[x.Group] = watermark{x.Group, max(old.To, x.To), max(old.Until, x.Until), max(old.Seen, x.Seen)}
}

// asOf drops the times that are in the future. They come from a clock that was ahead, and would
// outlast all later ones.
func (x watermark) asOf(now int64) watermark {
	if isFuture(x.Until, now) {
		x.Until = 0
	}
	if isFuture(x.Seen, now) {
		x.Seen = 0
	}
	return x
}

// readWatermarks returns the merged watermarks of the folder, and the keys of their objects. An
// object that is damaged or gone adds nothing, so less counts as complete.
func readWatermarks(ctx context.Context, b bucket.Bucket, c wire.ClusterID) (sum watermarks, keys []string, _ error) {
	sum = watermarks{}
	for o, err := range b.List(ctx, watermarksFolder(c)) {
		if err != nil {
			return nil, nil, fmt.Errorf("list %s: %w", watermarksFolder(c), err)
		}
		if _, ours := packTime(o.Key); !ours {
			continue
		}

		keys = append(keys, o.Key)
		if o.Size <= sha256.Size || o.Size > maxIndexBytes {
			continue
		}

		content, err := fetch(ctx, b, o.Key, 0, o.Size)
		if errors.Is(err, bucket.ErrMissing) {
			continue
		} else if err != nil {
			return nil, nil, fmt.Errorf("read %s: %w", o.Key, err)
		}

		var stored storedWatermarks
		body := content[:o.Size-sha256.Size]
		if sha256.Sum256(body) == [32]byte(content[len(body):]) &&
			codec.Unmarshal(body, &stored) == nil &&
			stored.Format == 1 &&
			stored.Life == c {
			for _, x := range stored.Reaches {
				sum.add(x.asOf(time.Now().UnixMilli()))
			}
		}
	}
	return sum, keys, nil
}

// putWatermarks stores watermarks under a name like a pack's.
func (s *Shipper) putWatermarks(ctx context.Context, t *target, r watermarks) error {
	body := codec.Marshal(&storedWatermarks{1, t.cluster, slices.Collect(maps.Values(r))})
	sum := sha256.Sum256(body)
	name := path.Base(packKey(t.cluster, s.host.NodeID(), time.Now()))
	return t.bucket.Put(ctx, watermarksFolder(t.cluster)+name, bytes.NewReader(append(body, sum[:]...)))
}

// loadWatermarks learns when the keyspaces were last found complete. If that fails, the next audit
// finds out.
func (s *Shipper) loadWatermarks(ctx context.Context, t *target) {
	ctx, cancel := context.WithTimeout(ctx, shipInterval)
	defer cancel()
	r, _, _ := readWatermarks(ctx, t.bucket, t.cluster)
	for _, x := range r {
		s.audits.setResult(auditResult{Group: x.Group, Seen: x.Seen})
	}
}

// completeUntil returns up to when the end of a chain is known to be the keyspace's state. It fails
// if the folder has had more. The watermarks must have been read before the chain was listed.
func (r watermarks) completeUntil(c chain) (time.Time, error) {
	x := r[c.base.Group]
	if x.To > c.end.To {
		return timeAt(c.end.Last), fmt.Errorf(
			"%w: the objects of keyspace %s after %s were uploaded, but are missing; --revision %d gives what is left",
			ErrNoMoment,
			c.base.Name,
			formatTime(c.end.Last),
			c.end.Revision,
		)
	}
	return timeAt(max(c.end.Last, x.Until)), nil
}
