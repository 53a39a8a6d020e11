package records

import (
	"crypto/sha256"
	"encoding/hex"

	"flotilla/raft/wire"
)

// MaxHeartbeatBytes is more than the size of any encoded Heartbeat.
const MaxHeartbeatBytes = 1 << 10

// Heartbeat is the object that a running cluster keeps replacing, to show that it is alive.
type Heartbeat struct {
	// Token is random, and differs from beat to beat. It is empty if there is no such object.
	Token string `max:"name"`
	// Node has sent the beat.
	Node wire.NodeID
	// Stopped says that the node has shut down cleanly after this beat, or the backup has left.
	Stopped bool
	// Life is the one to which the cluster uploads, in hexadecimal.
	Life string `max:"name"`
}

// HeartbeatKey returns the key of the heartbeat of a cluster. All its lives share that, so a clone
// sees the heartbeat of its original even if it would begin another life.
func HeartbeatKey(cluster wire.ClusterID) string {
	return "heartbeats/" + hex.EncodeToString(cluster[:])
}

// Encode returns the object at HeartbeatKey.
func (h Heartbeat) Encode() []byte { return withChecksum(codec.Marshal(&h)) }

// DecodeHeartbeat is the reverse of Encode. An object that cannot be decoded gives the beat of an
// unknown node, which changes when the object does.
func DecodeHeartbeat(object []byte) (h Heartbeat) {
	if !decodeChecked(object, &h) || h.Token == "" {
		sum := sha256.Sum256(object)
		return Heartbeat{Token: hex.EncodeToString(sum[:16])}
	}
	return h
}
