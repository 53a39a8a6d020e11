package records

import (
	"fmt"
	"path"
	"strconv"
	"strings"

	"flotilla/epoch"
	"flotilla/raft/wire"
)

// ForksFolder returns the folder in which a cluster stores a marker when it finds a fork. A fork
// means that the timeline's folder holds a history that diverged from the cluster's own.
func ForksFolder(timeline wire.ClusterID) string { return timeline.String() + "/forks/" }

// ForkKey returns the key of the marker of a fork that was found during a series.
func ForkKey(timeline wire.ClusterID, series uint64) string {
	return fmt.Sprint(ForksFolder(timeline), series)
}

// RecoveriesFolder returns the folder with the markers about recoveries of group 0 from a lost
// quorum, and about the nodes that were given up.
func RecoveriesFolder(timeline wire.ClusterID) string { return timeline.String() + "/recoveries/" }

// ReconciledKey returns the key of the marker which says that the folder of timeline agrees with
// the recovery of epoch e.
func ReconciledKey(timeline wire.ClusterID, e epoch.Epoch) string {
	return fmt.Sprint(RecoveriesFolder(timeline), uint64(e))
}

// LeftPrefix begins the name in a LeftKey. The rest is the name in the ReconciledKey of its epoch.
const LeftPrefix = "left-"

// LeftKey returns the key of the marker which says that the cluster left timeline after the
// recovery of epoch e.
func LeftKey(timeline wire.ClusterID, e epoch.Epoch) string {
	return fmt.Sprint(RecoveriesFolder(timeline), LeftPrefix, uint64(e))
}

// MarkerEpoch returns the epoch in a ReconciledKey or a LeftKey, and 0 for any other key.
func MarkerEpoch(key string) uint64 {
	e, _ := strconv.ParseUint(strings.TrimPrefix(path.Base(key), LeftPrefix), 10, 64)
	return e
}

// SettledKey returns the key of the marker which says that the operator dealt with what recoveries
// lost of timeline.
func SettledKey(timeline wire.ClusterID) string { return RecoveriesFolder(timeline) + "settled" }

// GoneMarker says that a node was given up. LastPack is a time in Unix milliseconds. No pack that
// the node had stored by then has a later time in its key.
type GoneMarker struct {
	Node     wire.NodeID
	LastPack int64
}

const goneMarkerName = "gone-%d-%d"

// Key returns the key of the marker in the folder of timeline.
func (m GoneMarker) Key(timeline wire.ClusterID) string {
	return RecoveriesFolder(timeline) + fmt.Sprintf(goneMarkerName, m.Node, m.LastPack)
}

// ParseGoneMarker is the reverse of GoneMarker.Key. It reports false for any other key.
func ParseGoneMarker(key string) (m GoneMarker, ok bool) {
	_, err := fmt.Sscanf(path.Base(key), goneMarkerName, &m.Node, &m.LastPack)
	return m, err == nil
}
