package kv_test

import (
	"crypto/sha256"
	"fmt"
	"testing"

	"flotilla/kv"
	"flotilla/raft/multiraft"
)

// Replicas of two versions are compared if their formats have the same name. If this test fails, a
// sound replica would be discarded during an upgrade: change compareFormat, and only then the hash.
func TestComparedStateKeepsItsFormat(t *testing.T) {
	m := kv.New()
	for _, c := range []kv.Command{
		{Op: kv.OpOpen},
		{Op: kv.OpOpen},
		{Op: kv.OpPut, Key: []byte("a"), Value: []byte("1")},
		{Op: kv.OpPut, Session: 1, Sequence: 2, Acked: 1, Key: []byte("b"), Value: []byte("2")},
		{Op: kv.OpDelete, Session: 2, Sequence: 1, Key: []byte("a")},
	} {
		if _, err := m.Apply([]multiraft.Command{{Data: kv.AppendCommand(nil, &c)}}); err != nil {
			t.Fatal(err)
		}
	}

	frozen, format, err := m.FreezeToCompare()
	if err != nil {
		t.Fatal(err)
	}
	defer frozen.Close()

	sum := sha256.New()
	_, err = frozen.WriteTo(sum)
	const want = "kv 1: 1e3ec2baaa224fda5349e9242d60b357c4a743ad2a5a678da555dc2c790f9030"
	if got := fmt.Sprintf("%s: %x", format, sum.Sum(nil)); got != want || err != nil {
		t.Errorf("got %s, want %s: %v", got, want, err)
	}
}
