package protocol

import "flotilla/raft/wire"

// kindHello is the first element of a Hello and of a Welcome.
const kindHello = 0

// Hello is a client's first frame: the versions it speaks.
type Hello struct{ Min, Max Version }

// Welcome is a server's first frame: the version to speak and the server's identity.
type Welcome struct {
	// Version is 0 if the client speaks only newer versions. The server closes then.
	Version Version
	Node    wire.NodeID
	Cluster string `cut:"text"`
	// ClusterID is the cluster's id, whereas Cluster is its name.
	ClusterID string `cut:"text" record:",optional"`
	// Run is a random number that the node draws at each start. It tells a node from one that runs
	// on a copy of its disk. It is 0 below version 10.
	Run uint64 `record:",optional"`
}

// firstVersionWithRun is the first version whose readers accept Welcome.Run.
const firstVersionWithRun Version = 10

// Choose returns the highest version that both h and this package speak, 0 if there is none.
func (h Hello) Choose() Version {
	if v := min(h.Max, VersionMax); v >= max(h.Min, VersionMin) {
		return v
	}
	return 0
}

// AppendHello appends the body of a frame with h.
func AppendHello(dst []byte, h Hello) []byte { return codec.Append(dst, &h, kindHello) }

// DecodeHello reads the body of a client's first frame. Errors are *wire.DecodeError.
func DecodeHello(body []byte) (h Hello, err error) {
	err = codec.Unmarshal(body, &h, kindHello)
	return h, err
}

// AppendWelcome appends the body of a frame with w, in the form of w.Version.
func AppendWelcome(dst []byte, w Welcome) []byte {
	if w.Version < firstVersionWithRun {
		w.Run = 0
	}
	return codec.Append(dst, &w, kindHello)
}

// DecodeWelcome reads the body of a server's first frame. Errors are *wire.DecodeError.
func DecodeWelcome(body []byte) (w Welcome, err error) {
	err = codec.Unmarshal(body, &w, kindHello)
	return w, err
}
