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

// reach says how far the backup of a keyspace is known to be complete. The pieces alone cannot tell a keyspace at rest from one whose
// last changes were never shipped, or are lost.
type reach struct {
	Group flotilla.GroupID
	// The folder has had the keyspace up to the index To. No later command was acknowledged by the time Until.
	To    flotilla.Index
	Until int64
	// Seen is when an audit last found all that its newest state needs. Both times are in Unix milliseconds, or 0.
	Seen int64
}

// roll has the reach of each keyspace. The folder may have several, which add up. An audit replaces them by one.
type roll map[flotilla.GroupID]reach

// storedRoll is the content of a roll's object. Its SHA-256 follows it.
type storedRoll struct {
	Format  uint8
	Life    wire.ClusterID
	Reaches []reach
}

func rollsFolder(c wire.ClusterID) string { return c.String() + "/whole/" }

func (r roll) add(x reach) {
	old := r[x.Group]
	r[x.Group] = reach{x.Group, max(old.To, x.To), max(old.Until, x.Until), max(old.Seen, x.Seen)}
}

// readRolls returns the sum of the folder's rolls, and their keys. One that is damaged or gone adds nothing, so less counts as complete.
func readRolls(ctx context.Context, b bucket.Bucket, c wire.ClusterID) (sum roll, keys []string, _ error) {
	sum = roll{}
	for o, err := range b.List(ctx, rollsFolder(c)) {
		if err != nil {
			return nil, nil, fmt.Errorf("list %s: %w", rollsFolder(c), err)
		}
		if _, ours := packTime(o.Key); !ours {
			continue
		}
		if keys = append(keys, o.Key); o.Size <= sha256.Size || o.Size > maxIndexBytes {
			continue
		}
		content, err := fetch(ctx, b, o.Key, 0, o.Size)
		if errors.Is(err, bucket.ErrMissing) {
			continue
		} else if err != nil {
			return nil, nil, fmt.Errorf("read %s: %w", o.Key, err)
		}
		var stored storedRoll
		body := content[:o.Size-sha256.Size]
		if sha256.Sum256(body) == [32]byte(content[len(body):]) && codec.Unmarshal(body, &stored) == nil && stored.Format == 1 && stored.Life == c {
			for _, x := range stored.Reaches {
				sum.add(x)
			}
		}
	}
	return sum, keys, nil
}

// putRoll stores a roll under a name like a pack's.
func (s *Shipper) putRoll(ctx context.Context, t *target, r roll) error {
	body := codec.Marshal(&storedRoll{1, t.cluster, slices.Collect(maps.Values(r))})
	sum, name := sha256.Sum256(body), path.Base(packKey(t.cluster, s.host.NodeID(), time.Now()))
	return t.bucket.Put(ctx, rollsFolder(t.cluster)+name, bytes.NewReader(append(body, sum[:]...)))
}

// loadRoll learns when the keyspaces were last seen whole. If that fails, the next audit tells it.
func (s *Shipper) loadRoll(ctx context.Context, t *target) {
	ctx, cancel := context.WithTimeout(ctx, shipInterval)
	defer cancel()
	r, _, _ := readRolls(ctx, t.bucket, t.cluster)
	for _, x := range r {
		s.audits.take(result{Group: x.Group, Seen: x.Seen})
	}
}

// complete returns up to when the end of a chain is known to be the keyspace's state. It fails if the folder has had more. The roll must
// have been read before the chain was listed.
func (r roll) complete(c chain) (time.Time, error) {
	x := r[c.base.Group]
	if x.To > c.end.To {
		return timeAt(c.end.Last), fmt.Errorf("%w: the objects of keyspace %s after %s were shipped, but are missing; --revision %d gives what is left",
			ErrNoMoment, c.base.Name, clock(c.end.Last), c.end.Revision)
	}
	return timeAt(max(c.end.Last, x.Until)), nil
}
