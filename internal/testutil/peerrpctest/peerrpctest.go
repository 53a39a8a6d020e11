// Package peerrpctest checks that a service between nodes keeps the name and the bytes with which
// it was released. It also simulates a long path for calls.
package peerrpctest

import (
	"encoding/hex"
	"reflect"
	"testing"

	"flotilla/quictransport/peerrpc"
)

// Golden fails t unless s has this name, and writes and reads request and reply as the given bytes,
// which are in hexadecimal.
func Golden[Q, R any](
	t *testing.T,
	s peerrpc.Service[Q, R],
	name string,
	request Q,
	requestHex string,
	reply R,
	replyHex string,
) {
	t.Helper()
	if s.Name != name {
		t.Errorf("the service %s is now called %s", name, s.Name)
	}
	check(t, "the request of "+name, s.Request, request, requestHex)
	check(t, "the reply of "+name, s.Reply, reply, replyHex)
}

func check[T any](t *testing.T, what string, c peerrpc.Codec[T], value T, released string) {
	t.Helper()
	if got := hex.EncodeToString(c.Encode(value)); got != released {
		t.Errorf("%s is written as %s, want %s", what, got, released)
	}
	b, err := hex.DecodeString(released)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := c.Decode(b); err != nil || !reflect.DeepEqual(got, value) {
		t.Errorf("%s is read as %+v, %v; want %+v", what, got, err, value)
	}
}
