package main

import (
	"reflect"

	etcd "go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"
)

// These are unexported fields of etcd's raft, the reference, which the harness changes to keep it
// in step with our core. The election clocks are in clock.go.
var (
	// theirCommit is the reference's commit index. A message of our elections can raise the
	// receiver's commit index, and the reference has no such message. To keep the sides equal, the
	// harness then sets this field directly.
	theirCommit = fieldOf[etcd.RawNode, uint64]("raft", "raftLog", "committed")
	// theirTracker holds the votes that the reference has got as a candidate.
	theirTracker = fieldOf[etcd.RawNode, tracker.ProgressTracker]("raft", "trk")
)

// field locates an unexported field of type T within a struct of type S. It is a sequence of field
// indexes, as reflect.Value.FieldByIndex takes it.
type field[S, T any] []int

// fieldOf returns the field that is reached from S by following the field names, as in
// s.raft.raftLog.committed. Every name but the last must be that of a pointer. fieldOf panics if a
// new version of either side has renamed a field.
func fieldOf[S, T any](names ...string) (path field[S, T]) {
	t := reflect.TypeFor[*S]()
	for _, name := range names {
		f, ok := t.Elem().FieldByName(name)
		if !ok {
			panic("no field " + name + " in " + t.String())
		}
		path, t = append(path, f.Index...), f.Type
	}
	return path
}

// in returns a pointer to the field within s, through which even an unexported field can be
// written.
func (f field[S, T]) in(s *S) *T {
	return (*T)(reflect.ValueOf(s).Elem().FieldByIndex(f).Addr().UnsafePointer())
}
