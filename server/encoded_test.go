package server

import (
	"reflect"
	"slices"
	"testing"

	"flotilla/client/protocol"
	"flotilla/kv"
)

// The server checks a decoded write but copies the client's bytes into the log. So the machine must
// read the same write from the bytes of every request that decodes, however it was encoded.
func TestMachineReadsEveryAcceptedWrite(t *testing.T) {
	ops := map[protocol.Kind]kv.Op{protocol.KindPut: kv.OpPut, protocol.KindDelete: kv.OpDelete}
	accepted := 0
	check := func(body []byte) {
		var q protocol.Request
		if protocol.DecodeRequest(body, &q) != nil || ops[q.Kind] == 0 {
			return
		}

		accepted++
		want := kv.Command{
			Op:       ops[q.Kind],
			Session:  q.Session,
			Sequence: q.Sequence,
			Acked:    q.Acked,
			Require:  q.Require,
			Key:      q.Key,
			Value:    q.Value,
		}
		got, err := kv.DecodeCommand(kv.AppendEncodedWrite(nil, want.Op, q.Encoded))
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Fatalf("request %x: the machine reads %+v (%v), want %+v", body, got, err, want)
		}
	}
	for kind := range ops {
		body := protocol.AppendRequest(nil, &protocol.Request{
			Kind:     kind,
			ID:       1,
			Group:    2,
			Session:  300,
			Sequence: 1 << 40,
			Acked:    5,
			Key:      []byte("key"),
			Value:    []byte("value"),
		})
		for at := range len(body) + 1 {
			check(body[:at])
			for b := range 256 {
				// inserted
				check(slices.Concat(body[:at], []byte{byte(b)}, body[at:]))
				// replaced
				check(slices.Concat(body[:at], []byte{byte(b)}, body[min(at+1, len(body)):]))
			}
		}
	}
	if accepted == 0 {
		t.Error("no request was accepted")
	}
}
