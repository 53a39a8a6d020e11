package ops

import (
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/format/level"
	"flotilla/internal/format/record"
)

// HowToConnect returns the lines with which a client reaches a keyspace. A node with an etcd port
// writes them, because the rules that choose a keyspace are those of its version and its flags.
var HowToConnect = NewCommand[ConnectRequest, Instructions](Op{
	Name:   "keyspace connect",
	Action: "ask how to connect to keyspace",
	Level:  level.Base,
	Rights: DataReaders,
	Retry:  Read,
	Audit:  Quiet,
})

// ConnectService is how the node that gets HowToConnect asks one with an etcd port, which may
// be itself.
var ConnectService = peerrpc.NewService(
	"etcd.connect",
	peerrpc.Record[ConnectRequest](&connectCodec),
	peerrpc.Record[Instructions](&connectCodec),
)

var connectCodec = record.Codec{Limits: limits, SkipUnknown: true}

// ConnectRequest names a keyspace. New says that it was just created, so that the example for
// etcdctl may write a key.
type ConnectRequest struct {
	Keyspace string `max:"text"`
	New      bool
}

// Instructions is the result of HowToConnect.
type Instructions struct {
	Snippets []Snippet `json:"snippets"`
}

// Snippet is a command or a piece of code to paste. Text is empty if Note says why there is none.
type Snippet struct {
	Title string `json:"title"`
	Text  string `json:"text,omitzero"`
	Note  string `json:"note,omitzero"`
}
