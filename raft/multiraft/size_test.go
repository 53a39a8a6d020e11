package multiraft

import (
	"reflect"
	"testing"

	"flotilla/raft"
)

// Every replica holds these two, also when it sleeps. The bounds are size classes of the allocator,
// which adds a header of 8 bytes.
func TestReplicaStaysSmall(t *testing.T) {
	for typ, class := range map[reflect.Type]uintptr{
		reflect.TypeFor[group]():     768,
		reflect.TypeFor[raft.Core](): 1024,
	} {
		if typ.Size()+8 > class {
			t.Errorf("%v takes %d bytes, %d fit: put what is seldom used behind a pointer", typ, typ.Size(), class-8)
		}
	}
}
