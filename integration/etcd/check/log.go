// Package check verifies what the clients of one keyspace saw.
//
// A test records the Log with one watch of all keys. The Log is checked first: it must be
// consistent in itself, and lead to the keyspace's final state. It then serves as the truth with
// which the calls of all clients and the messages of all other watches must agree.
package check

import (
	"fmt"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// Log is every event of a keyspace in order, each with the previous key and value (PrevKv).
type Log []*mvccpb.Event

// CheckComplete checks that no revision is missing, and that each event follows from the key's
// previous event. It also checks that the events lead to final, which is a read of all keys at
// the end.
func (l Log) CheckComplete(final *pb.RangeResponse) error {
	state := map[string]*mvccpb.KeyValue{}
	// An empty keyspace has revision 1. The events of one transaction share a revision.
	revision := int64(1)
	for _, e := range l {
		if r := e.Kv.ModRevision; r != revision && r != revision+1 {
			return fmt.Errorf("revision %d follows %d", r, revision)
		}
		key := string(e.Kv.Key)
		revision = e.Kv.ModRevision
		if !follows(e, state[key]) {
			return fmt.Errorf("event %v does not follow from %v", e, state[key])
		}
		state[key] = e.Kv
		if e.Type == mvccpb.Event_DELETE {
			delete(state, key)
		}
	}

	if revision != final.Header.Revision || len(state) != len(final.Kvs) {
		return fmt.Errorf("the events end at revision %d with %d keys, the store at %d with %d",
			revision, len(state), final.Header.Revision, len(final.Kvs))
	}

	for _, kv := range final.Kvs {
		if want := state[string(kv.Key)]; !proto.Equal(kv, want) {
			return fmt.Errorf("the events end with %v, the store with %v", want, kv)
		}
	}
	return nil
}

// follows reports whether e is a valid next event for its key. prev is the key's value and
// revisions before the event, or nil if the key did not exist.
func follows(e *mvccpb.Event, prev *mvccpb.KeyValue) bool {
	switch {
	case !proto.Equal(e.PrevKv, prev):
		return false
	case e.Type == mvccpb.Event_DELETE:
		return prev != nil
	case prev == nil:
		return e.Kv.Version == 1 && e.Kv.CreateRevision == e.Kv.ModRevision
	}
	return e.Kv.Version == prev.Version+1 && e.Kv.CreateRevision == prev.CreateRevision
}

// Watch is what one watch received on one stream. It asked for the keys with Prefix, from the
// revision Start on.
type Watch struct {
	Prefix   string
	Start    int64
	Messages []*pb.WatchResponse
}

// Watch checks that w got its events in order, once and without a gap, that no revision was split
// between messages, and that its progress notifications were true.
func (l Log) Watch(w Watch) error {
	replay := watchReplay{start: w.Start}
	for _, e := range l {
		if e.Kv.ModRevision >= w.Start && strings.HasPrefix(string(e.Kv.Key), w.Prefix) {
			replay.due = append(replay.due, e)
		}
	}
	for _, m := range w.Messages {
		if err := replay.check(m); err != nil {
			return err
		}
	}
	return nil
}

// watchReplay follows one watch through its messages.
type watchReplay struct {
	start   int64 // the revision from which the watch has asked for events
	due     Log   // the events that the watch has yet to receive
	through int64 // the revision up to which the client may assume that it has all events
}

// check checks the watch's next message.
func (r *watchReplay) check(m *pb.WatchResponse) error {
	// A watch may be canceled only because revisions that it still needs were compacted. A
	// cancellation for any other reason has a CompactRevision of 0, and so fails this test too.
	if m.Canceled && m.CompactRevision <= max(r.start, r.through) {
		return fmt.Errorf("canceled without need after revision %d: %v", r.through, m)
	}
	if m.Created || m.Canceled {
		return nil
	}

	var err error
	if len(m.Events) > 0 {
		err = r.takeEvents(m.Events)
	} else {
		err = r.takeProgress(m.Header.Revision)
	}
	if err != nil {
		return err
	}

	// After each message, the watch must have every event up to r.through. This catches both a
	// split revision and a false progress notification.
	if len(r.due) > 0 && r.due[0].Kv.ModRevision <= r.through {
		return fmt.Errorf("a message ends at revision %d without %v", r.through, r.due[0])
	}
	return nil
}

// takeEvents checks that events are the next ones that are due.
func (r *watchReplay) takeEvents(events []*mvccpb.Event) error {
	for _, e := range events {
		if len(r.due) == 0 || e.Type != r.due[0].Type || !proto.Equal(e.Kv, r.due[0].Kv) {
			return fmt.Errorf("event %v in place of %v", e, r.due[:min(1, len(r.due))])
		}
		r.due = r.due[1:]
		r.through = e.Kv.ModRevision
	}
	return nil
}

// takeProgress checks a progress notification, which is a message without events. A client that
// reconnects resumes after its revision. If that revision were lower than an earlier one, the
// client would get events twice.
func (r *watchReplay) takeProgress(revision int64) error {
	if reached := max(r.through, r.start-1); revision < reached {
		return fmt.Errorf("progress falls from revision %d to %d", reached, revision)
	}
	r.through = revision
	return nil
}
