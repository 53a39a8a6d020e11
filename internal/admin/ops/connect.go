package ops

import (
	"flotilla/internal/format/record"
	"flotilla/quictransport/peerrpc"
)

// HowToConnect is the operation that returns the commands and code with which a client reaches a
// keyspace. A node that has an etcd port composes them, because the rules by which that port
// chooses a keyspace depend on the node's version and flags.
var HowToConnect = NewCommand[ConnectRequest, Instructions](Op{
	Name:   "keyspace connect",
	Action: "ask how to connect to keyspace",
	Rights: DataReaders,
	Retry:  Read,
	Audit:  Quiet,
})

// ConnectService is the call between nodes behind HowToConnect. The node that gets the client's
// request uses it to ask a node that has an etcd port, which may be the same node.
var ConnectService = peerrpc.NewService(
	"etcd.connect",
	peerrpc.Record[ConnectRequest](&connectCodec),
	peerrpc.Record[Instructions](&connectCodec),
)

var connectCodec = record.Codec{Limits: limits, SkipUnknown: true}

// ConnectRequest names a keyspace. New says that the keyspace was just created. The example for
// etcdctl may then be one that writes a key.
type ConnectRequest struct {
	Keyspace string `max:"text"`
	New      bool
}

// Instructions is the result of HowToConnect.
type Instructions struct {
	Snippets []Snippet `json:"snippets"`
	// EtcdURLs are those that the nodes advertise, for a program. The answering node's comes first,
	// and then those of the nodes that it reaches.
	EtcdURLs []string `json:"-" max:"nodes" record:",optional"`
}

// MaxEtcdURLs is the limit on Instructions.EtcdURLs.
const MaxEtcdURLs = 128

// Snippet is a command or a piece of code to paste. If there is nothing to paste, Text is empty and
// Note says why.
type Snippet struct {
	Title string `json:"title"`
	Text  string `json:"text,omitzero"`
	Note  string `json:"note,omitzero"`
}

// WantsNodeCertificate is offered as an ALPN protocol at the etcd port, by a client that can verify
// only the node's own certificate. The node then shows that in place of --etcd-cert. It is never
// negotiated, so proxies ignore it.
const WantsNodeCertificate = "flotilla-node-certificate"

// UndoHeader is the gRPC header by which "flotilla keyspace undo" marks its calls at the etcd port.
// Those of an administrator then pass a suspension.
const UndoHeader = "flotilla-undo"
