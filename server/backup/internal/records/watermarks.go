package records

import (
	"path"
	"time"

	"flotilla/raft/wire"
)

// Watermark says how far the backup of a keyspace is known to be complete
// (server/backup/DESIGN.md#audits).
//
// The backup of a keyspace is a chain of objects in the cluster's folder of a bucket: a base with
// the whole state, and the changes after it. Suppose that the chain ends at 10:00. The keyspace may
// have been idle since then. Or its later changes may never have been uploaded, or may have been
// lost from the bucket. The chain alone cannot tell these apart, but a watermark can.
type Watermark struct {
	Group wire.GroupID
	// To is a log index of the keyspace. All changes up to that index have been uploaded to the
	// folder, although some may have been lost from it since. Until is a time by which no command
	// after To had been acknowledged to a client. So the state at To was still the keyspace's state
	// at Until.
	To    wire.Index
	Until int64
	// Seen is when an audit last found every object that the keyspace's newest state needs. Until
	// and Seen are in Unix milliseconds, or 0.
	Seen int64
}

// storedWatermarks is the content of an object of watermarks. The object ends with the SHA-256 of
// this content. Format is always 1. Timeline is the id of the history of the cluster that the
// folder belongs to. Reaches is the list of watermarks.
type storedWatermarks struct {
	Format   uint8
	Timeline wire.ClusterID
	Reaches  []Watermark
}

// WatermarksFolder returns the folder of the objects with watermarks.
func WatermarksFolder(timeline wire.ClusterID) string { return timeline.String() + "/whole/" }

// WatermarksKey returns the key for a new object of watermarks. Its name is made like a pack's.
func WatermarksKey(timeline wire.ClusterID, node wire.NodeID, now time.Time) string {
	return WatermarksFolder(timeline) + path.Base(PackKey(timeline, node, now))
}

// EncodeWatermarks returns the content of an object with marks.
func EncodeWatermarks(marks []Watermark, timeline wire.ClusterID) []byte {
	return withChecksum(codec.Marshal(&storedWatermarks{Format: 1, Timeline: timeline, Reaches: marks}))
}

// DecodeWatermarks returns the watermarks in an object's content. It returns none if the object is
// damaged, or belongs to another timeline.
func DecodeWatermarks(content []byte, timeline wire.ClusterID) []Watermark {
	var stored storedWatermarks
	if !decodeChecked(content, &stored) || stored.Format != 1 || stored.Timeline != timeline {
		return nil
	}
	return stored.Reaches
}
