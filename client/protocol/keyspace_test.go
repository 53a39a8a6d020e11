package protocol

import (
	"reflect"
	"testing"

	"flotilla/internal/format/kvwire"
)

func TestStoredKeyspaceMessages(t *testing.T) {
	for stored, want := range map[string]Request{
		"\x96\x12\x01\x00\x05\xa1a\x09": {Kind: KindKeyspace, ID: 1, Keyspace: Keyspace{KeyspaceImport, "a", 9}},
		"\x94\x13\x01\x00\xc4\x01x":     {Kind: KindPiece, ID: 1, Value: []byte("x")},
	} {
		var got Request
		err := DecodeRequest([]byte(stored), &got)
		written := AppendRequest(nil, &want)
		if err != nil || !reflect.DeepEqual(got, want) || string(written) != stored {
			t.Errorf("%q is read as %+v, %v, and written as %q", stored, got, err, written)
		}
	}

	const stored = "\x97\x49\x01\x01\x03\x04\xa1n\xc3"
	got := Reply{}
	want := Reply{Kind: ReplyKeyspace, ID: 1, Outcome: kvwire.OK, Group: 3, Revision: 4, Text: "n", More: true}
	err := DecodeReply([]byte(stored), &got)
	written := AppendReply(nil, &want)
	if err != nil || !reflect.DeepEqual(got, want) || string(written) != stored {
		t.Errorf("%q is read as %+v, %v, and written as %q", stored, got, err, written)
	}
}
