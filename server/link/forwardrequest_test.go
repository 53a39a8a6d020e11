package link

import (
	"bytes"
	"testing"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
)

func TestSourceGetsWhatWasCheckedAndNoInternalFields(t *testing.T) {
	caller := mvccwire.Caller{User: "app", Login: 3}
	message := mvccwire.AppendBytes(
		mvccwire.ClaimMark{Request: 1}.Append(nil), etcdfield.PutRequestKey, []byte("first"),
	)
	want := mvccwire.AppendBytes(nil, etcdfield.PutRequestKey, []byte("second"))
	q, err := readClientRequest(mvccwire.RequestAs(
		mvccwire.OpPut, caller, mvccwire.AppendTime(append(message, want...), 5),
	))
	if err != nil ||
		!bytes.Equal(q.message, want) ||
		!bytes.Equal(q.command, mvccwire.RequestAs(mvccwire.OpPut, caller, want)) {
		t.Fatalf("the source gets %q, and the copy checks %q (%v)", q.message, q.command, err)
	}
}
