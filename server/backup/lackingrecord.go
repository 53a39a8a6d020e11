package backup

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
)

// lackingFormat is the version of a stored lackingRecord. It is written at any upgrade level,
// because older releases never look into its folder (ADR 0070).
var lackingFormat = level.Version08.Format("backup lacking")

// maxLackingBytes bounds the object, which takes about 150 bytes for each entry.
const maxLackingBytes = 64 << 20

// lackingRecord says which writes of earlier lives the cluster lacks (see lacking.go). It is stored
// in the folder of the present life, so that no other cluster changes it.
//
// Invariant: each keyspace of a life in Covered has an entry, unless the cluster has its writes,
// the operator has settled them, or they have left the bucket.
type lackingRecord struct {
	Covered []wire.ClusterID
	Entries []lackingEntry
}

// lackingEntry describes the last keyspace of one name in an earlier life. An entry without a name
// stands for that life's other changes.
type lackingEntry struct {
	Life wire.ClusterID
	// End is the extent of the keyspace's last piece, with the highest revision of all its pieces.
	End extent
	// Lacks says that the cluster was found to lack the writes. Undecided says that this life has
	// yet to judge that. Both are set in an entry that it has inherited.
	Lacks, Undecided bool
	// SameCluster says that the life has this cluster's id. Reverted says that it was left because
	// it had gone further than the cluster's disks.
	SameCluster, Reverted bool
	// Place and Endpoint are set if the life is at a place from which the backup has moved away.
	Place, Endpoint string
}

// storedLacking is the content of the object, which ends with the SHA-256 of this record.
type storedLacking struct {
	Format uint64
	Record lackingRecord
}

func lackingKey(life wire.ClusterID) string { return life.String() + "/earlier/lacking" }

func (r lackingRecord) clone() lackingRecord {
	return lackingRecord{slices.Clone(r.Covered), slices.Clone(r.Entries)}
}

func (r lackingRecord) equal(other lackingRecord) bool {
	return slices.Equal(r.Covered, other.Covered) && slices.Equal(r.Entries, other.Entries)
}

func (r lackingRecord) hasUndecided() bool {
	return slices.ContainsFunc(r.Entries, func(e lackingEntry) bool { return e.Undecided })
}

// livesHere returns the lives that have entries, and are at the backup's present place.
func (r lackingRecord) livesHere() (lives []wire.ClusterID) {
	for _, e := range r.Entries {
		if e.Place == "" && !slices.Contains(lives, e.Life) {
			lives = append(lives, e.Life)
		}
	}
	return lives
}

// carry adds the lacking writes of old, the record that was kept under the settings was, if the
// backup has moved since. A move is no decision about them. Without a move it adds only those at
// former places, which the present place may have failed to store.
func (r *lackingRecord) carry(old lackingRecord, was, now catalog.Backup) {
	hasMoved := was.To != now.To || was.Endpoint != now.Endpoint
	known := map[extent]bool{}
	for _, e := range r.Entries {
		known[e.End] = true
	}
	for _, e := range old.Entries {
		if !e.Lacks || known[e.End] || (!hasMoved && e.Place == "") {
			continue
		}
		if e.Place == "" {
			e.Place, e.Endpoint = was.To, was.Endpoint
		}
		e.Undecided = false
		r.Entries = append(r.Entries, e)
	}
}

func (r lackingRecord) store(ctx context.Context, t *target) error {
	content := codec.Marshal(&storedLacking{lackingFormat, r})
	sum := sha256.Sum256(content)
	return t.bucket.Put(ctx, lackingKey(t.lifeID), bytes.NewReader(append(content, sum[:]...)))
}

// readLackingRecord returns the record in the folder of a life. A damaged one counts as missing, so
// that the earlier lives are judged again.
func readLackingRecord(
	ctx context.Context,
	b bucket.Bucket,
	life wire.ClusterID,
) (_ lackingRecord, exists bool, _ error) {
	var size int64
	for o, err := range b.List(ctx, life.String()+"/earlier/") {
		if err != nil {
			return lackingRecord{}, false, err
		} else if o.Key == lackingKey(life) {
			size = o.Size
		}
	}
	if size <= sha256.Size || size > maxLackingBytes {
		return lackingRecord{}, false, nil
	}
	object, err := fetch(ctx, b, lackingKey(life), 0, size)
	if err != nil {
		return lackingRecord{}, false, fmt.Errorf("read %s: %w", lackingKey(life), err)
	}

	content, sum := object[:size-sha256.Size], [sha256.Size]byte(object[size-sha256.Size:])
	var stored storedLacking
	if sha256.Sum256(content) != sum || codec.Unmarshal(content, &stored) != nil || stored.Format != lackingFormat {
		return lackingRecord{}, false, nil
	}
	return stored.Record, true, nil
}
