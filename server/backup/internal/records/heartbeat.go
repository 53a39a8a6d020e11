package records

import (
	"encoding/hex"
	"fmt"
	"strconv"
	"strings"

	"flotilla/raft/wire"
)

// MaxHeartbeatBytes is more than the size of any encoded Heartbeat.
const MaxHeartbeatBytes = 1 << 10

// Heartbeat is the object that a running cluster keeps replacing, to show that it is alive.
type Heartbeat struct {
	// Token is random, and differs from beat to beat. It is empty if there is no such object.
	Token string `max:"name"`
	// Node is the sender of the beat.
	Node wire.NodeID
	// Stopped says that the node shut down cleanly after this beat, or the backup left.
	Stopped bool
	// Timeline is the one to which the cluster uploads, in hexadecimal.
	Timeline string `max:"name"`
	// Versions counts the uploads to this key, up to this one. It is 0 in generation 0.
	Versions uint64 `record:",optional"`
	// IsMirrored says that the beats also go to generation 0. It is false there.
	IsMirrored bool `record:",optional"`
}

// HeartbeatKey returns the key of one generation of a cluster's heartbeat. All its timelines share
// that, so a clone sees the heartbeat of its original even if it would begin another timeline.
func HeartbeatKey(cluster wire.ClusterID, generation uint64) string {
	if generation == 0 {
		return "heartbeats/" + hex.EncodeToString(cluster[:])
	}
	return fmt.Sprintf("%s%010d", HeartbeatsFolder(cluster), generation)
}

// HeartbeatsFolder returns the folder of the generations from 1 on.
func HeartbeatsFolder(cluster wire.ClusterID) string { return HeartbeatKey(cluster, 0) + "-keys/" }

// HeartbeatGeneration is the reverse of HeartbeatKey, for a key in HeartbeatsFolder.
func HeartbeatGeneration(cluster wire.ClusterID, key string) (generation uint64, ours bool) {
	generation, err := strconv.ParseUint(strings.TrimPrefix(key, HeartbeatsFolder(cluster)), 10, 64)
	return generation, err == nil && key == HeartbeatKey(cluster, generation)
}

// Encode returns the object at HeartbeatKey.
func (h Heartbeat) Encode() []byte { return withChecksum(codec.Marshal(&h)) }

// DecodeHeartbeat is the reverse of Encode.
func DecodeHeartbeat(object []byte) (h Heartbeat, isIntact bool) {
	if !decodeChecked(object, &h) || h.Token == "" {
		return Heartbeat{}, false
	}
	return h, true
}
