package records

import (
	"bytes"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"path"
	"strconv"
	"strings"

	"flotilla/raft/wire"
)

// ClustersFolder contains an object for each timeline, which holds the name of its cluster.
const ClustersFolder = "clusters/"

// TimelinesFolder contains an object for each SeriesEntry.
const TimelinesFolder = "lives/"

// ClusterKey returns the key of the marker which says that a timeline exists.
func ClusterKey(timeline wire.ClusterID) string { return ClustersFolder + timeline.String() }

// SeriesEntry is a small object in the bucket, which records that a series is stored in the folder
// of a timeline. A series is a period in which the backup runs with one location and one set of
// encryption keys. All four fields are encoded in the object's name (key). The object's content is
// the cluster's name.
type SeriesEntry struct {
	Timeline, Cluster wire.ClusterID
	Series            uint64
	Time              int64
}

// Key returns the key of e's object.
func (e SeriesEntry) Key() string {
	return fmt.Sprintf("%s%s-%s-%d-%d", TimelinesFolder, e.Timeline, e.Cluster, e.Series, e.Time)
}

// ParseSeriesEntry is the reverse of SeriesEntry.Key. It reports false for any other key.
func ParseSeriesEntry(key string) (e SeriesEntry, ok bool) {
	fields := strings.Split(path.Base(key), "-")
	if len(fields) != 4 {
		return e, false
	}
	// Errors are ignored, because a wrong field fails the comparison of keys below.
	e.Timeline, _ = ParseID(fields[0])
	e.Cluster, _ = ParseID(fields[1])
	e.Series, _ = strconv.ParseUint(fields[2], 10, 64)
	e.Time, _ = strconv.ParseInt(fields[3], 10, 64)
	return e, e.Key() == key
}

// ParseID parses the hexadecimal id of a timeline or a cluster.
func ParseID(text string) (id wire.ClusterID, ok bool) {
	b, err := hex.DecodeString(text)
	if err != nil || len(b) != len(id) {
		return id, false
	}
	return wire.ClusterID(b), true
}

// NewTimelineID returns the id of a timeline that descends from no other.
func NewTimelineID() (id wire.ClusterID) {
	_, _ = rand.Read(id[:]) // rand.Read never fails.
	return id
}

// RecoveryCounterByte is the position of a counter in the id of a timeline. When a recovery begins
// a timeline, it derives the new id from the previous timeline's:
//
//	bytes 0 to 6   random
//	byte 7         the predecessor's counter plus one
//	the rest       the same as in the predecessor
//
// So the ids alone show which timelines came before which. Nothing needs to be stored for that,
// which matters while the bucket is down, and at an upgrade level whose catalog has no field for
// it.
const RecoveryCounterByte = 7

// NextTimelineID returns the id of a timeline that follows another.
func NextTimelineID(earlier wire.ClusterID) wire.ClusterID {
	id := earlier
	_, _ = rand.Read(id[:RecoveryCounterByte]) // rand.Read never fails.
	id[RecoveryCounterByte]++
	return id
}

// DescendsFrom reports whether the timeline later arose from earlier by one or more recoveries.
func DescendsFrom(later, earlier wire.ClusterID) bool {
	isRelated := bytes.Equal(earlier[RecoveryCounterByte+1:], later[RecoveryCounterByte+1:])
	return isRelated && RecoveriesBetween(earlier, later) > 0
}

// RecoveriesBetween returns the number of recoveries between two related timelines. The int8 keeps
// it right when the counter wraps.
func RecoveriesBetween(earlier, later wire.ClusterID) int8 {
	return int8(later[RecoveryCounterByte] - earlier[RecoveryCounterByte])
}
