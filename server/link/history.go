package link

import (
	"bytes"
	"context"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
	"flotilla/server/link/source"
)

// This file checks that the source continues the history of the copy, and has not been restored
// from a backup. Ids and revisions do not prove that: a restored etcd can have its old cluster id,
// and may have passed the copy's revision by the time that it is reached again. So the contents are
// compared:
//   - If both sides still have the copy's last revisions, those must be equal (checkOverlap).
//   - Otherwise the source's keys must be able to descend from those of the copy (checkLineage).
//     For example, if the copy is at revision 100 and the source has a key that was created at
//     revision 90, the copy must have that key too.
//
// In the code, "ours" is the copy's and "theirs" is the source's. A runner does the work of
// following, at the copy's leader. A session is its connection to one member of the source
// (s.member). A failed check returns an error from restoredf, and the source then counts as "found
// restored".
//
// The errors name revisions and no keys, because status is shown to people who may not read the
// keyspace.

// checkNotBehind fails if the source has gone back. revision is from a linearizable read of the
// source, and applied is a revision that the copy had before that read.
func checkNotBehind(revision, applied int64) error {
	if revision < applied {
		return restoredf("it went back to revision %d, and the copy has %d", revision, applied)
	}
	return nil
}

// lastEvents returns the events of the copy's last few revisions, up to last. It returns only whole
// revisions that neither side has compacted, and takes fewer if they exceed overlapBytes. compacted
// is the source's compact revision.
func (r *runner) lastEvents(last, compacted int64) ([]mvcc.Event, error) {
	oldest := max(compacted, r.machine.Summary().Compacted) + 1
	// A slice that ends before last was cut off by overlapBytes. Try again with a quarter as many
	// revisions.
	for span := int64(overlapRevisions); span > 0 && oldest <= last; span /= 4 {
		slice, err := r.machine.Slice(mvcc.SliceQuery{
			From:     max(last-span+1, oldest),
			MaxBytes: overlapBytes,
			Wants:    func([]byte, bool) (event, prev bool) { return true, false },
		})
		if err != nil || slice.Through == last {
			return slice.Events, err
		}
	}
	return nil, nil
}

// checkOverlap checks that watch begins by repeating known, the copy's last events. It returns the
// new events that came in the same response as the last known one.
func (s *session) checkOverlap(
	ctx context.Context,
	watch *source.Watch,
	known []mvcc.Event,
) (events []*mvccpb.Event, err error) {
	for _, ours := range known {
		if len(events) == 0 {
			events, err = s.next(watch)
			if err != nil {
				return nil, err
			}
		}
		if !sameEvent(ours, events[0]) {
			// The difference proves nothing if the source has compacted these revisions meanwhile.
			if err := s.checkUncompacted(ctx, known[0].Revision); err != nil {
				return nil, err
			}
			return nil, errOtherRevision(min(ours.Revision, events[0].Kv.ModRevision))
		}
		events = events[1:]
	}

	// The source must not have more events in the last known revision than the copy has.
	if last := known[len(known)-1].Revision; len(events) > 0 && events[0].Kv.ModRevision == last {
		return nil, errOtherRevision(last)
	}
	return events, nil
}

// sameEvent reports whether an event of the copy (ours) equals one of the source (theirs).
func sameEvent(ours mvcc.Event, theirs *mvccpb.Event) bool {
	if theirs.Type == mvccpb.DELETE {
		return ours.Deleted && ours.Revision == theirs.Kv.ModRevision && bytes.Equal(ours.Key, theirs.Kv.Key)
	}
	kv, err := mvccwire.ReadKeyValue(ours.KV)
	return err == nil && !ours.Deleted && bytes.Equal(kv.Append(nil), keyValueOf(theirs.Kv).Append(nil))
}

// checkLastPut checks that the source has the newest put among known, the copy's last events. It is
// a cheap first test, for a source that was found restored and is therefore checked again and
// again. It takes one read, whereas the watch for checkOverlap would make the source read all its
// revisions from the first known one on.
func (s *session) checkLastPut(ctx context.Context, known []mvcc.Event) error {
	for _, ours := range slices.Backward(known) {
		if ours.Deleted {
			continue
		}
		theirs, err := s.member.Range(ctx, &pb.RangeRequest{
			Key:          ours.Key,
			Revision:     ours.Revision,
			Serializable: true,
		})
		if err != nil {
			return err
		}

		// Compare with a read of the copy and not with the event, because the same revision may
		// have changed the key again.
		mine, err := s.r.rangeOfCopy(ctx, &pb.RangeRequest{Key: ours.Key, Revision: ours.Revision})
		if err == nil && firstDifference(mine.Kvs, theirs.Kvs) != nil {
			return errOtherRevision(ours.Revision)
		}
		return err
	}
	return nil
}

func errOtherRevision(revision int64) error {
	return restoredf("its revision %d is not the one that was copied", revision)
}

// keyReader reads the keys of the source, or of a new copy of it.
type keyReader func(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error)

// keysOfGroup returns a keyReader for the keyspace g.
func keysOfGroup(g *flotilla.Group) keyReader {
	return func(ctx context.Context, request *pb.RangeRequest) (*pb.RangeResponse, error) {
		message, err := proto.Marshal(request)
		if err != nil {
			return nil, err
		}
		answer, err := queryGroup(ctx, g, linkwire.Inspect(mvccwire.Request(mvccwire.OpRange, message)))
		if err != nil {
			return nil, err
		}
		response := new(pb.RangeResponse)
		return response, proto.Unmarshal(answer, response)
	}
}

// queryGroup puts a linearizable query to the keyspace g, and returns the message of the answer.
func queryGroup(ctx context.Context, g *flotilla.Group, query []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, replayTimeout)
	defer cancel()
	encoded, err := g.Query(ctx, query)
	if err != nil {
		return nil, err
	}
	answer, err := mvccwire.ReadAnswer(encoded)
	return answer.Message, err
}

// readKeys is the keyReader of the session's member. After a full page it pauses about as long as
// the read took, to limit the load on the member.
func (s *session) readKeys(ctx context.Context, request *pb.RangeRequest) (*pb.RangeResponse, error) {
	asked := time.Now()
	response, err := s.member.Range(ctx, request)
	if err != nil {
		return nil, err
	}
	s.r.lag.recordContact(time.Now())
	if len(response.Kvs) >= lineagePage {
		err = throttleSource(ctx, asked)
	}
	return response, err
}

// checkLineage checks that the source's keys can descend from the copy's, by the rules of type
// lineage. It reads the keys of both sides in pages, without their values. Finally it compares one
// value, that of the newest key that is unchanged (descent.newestUnchanged). revision and compacted
// are the source's current and compact revision.
//
// This is weaker evidence than equal events in checkOverlap. So it must not overrule an earlier
// finding: if the link's state records that the source was found restored, checkLineage returns
// that finding and checks nothing.
func (r *runner) checkLineage(ctx context.Context, read keyReader, revision, compacted int64) error {
	if reason := leaderStateOf(r.link()).Restored; reason != "" {
		return &Problem{Restored, reason}
	}
	descent := lineage{copyRevision: r.revision(), compacted: compacted}
	var readAt int64 // the source's revision to read at; 0 is the latest, which is never compacted
	// If the source still has the copy's revision, read at that revision. The keys must then be
	// exactly the same.
	if compacted <= descent.copyRevision && revision >= descent.copyRevision {
		readAt, descent.exact = descent.copyRevision, true
	}

	if err := traceLineage(ctx, r.rangeOfCopy, read, &descent, readAt); err != nil {
		return err
	}
	if err := descent.result(); err != nil || descent.newestUnchanged == nil {
		return err
	}
	return checkValue(ctx, r.rangeOfCopy, read, descent.newestUnchanged)
}

// traceLineage passes the keys of both sides to descent. It reads the copy with readCopy at the
// revision descent.copyRevision, and the source with read at the revision readAt. Each page of the
// copy sets the range of keys that is then read from the source. As in etcd, the key {0} stands for
// the first key at the beginning of a range, and for no limit at its end.
func traceLineage(ctx context.Context, readCopy, read keyReader, descent *lineage, readAt int64) error {
	for from, more := []byte{0}, true; more; {
		ours, err := readCopy(ctx, &pb.RangeRequest{
			Key:      from,
			RangeEnd: []byte{0},
			Limit:    lineagePage,
			KeysOnly: true,
			Revision: descent.copyRevision,
		})
		if err != nil {
			return err
		}

		end := []byte{0}
		more = ours.More
		if more {
			end = keyAfter(ours.Kvs)
		}

		page := &pb.RangeRequest{
			Key:          from,
			RangeEnd:     end,
			Limit:        4 * lineagePage,
			KeysOnly:     true,
			Serializable: true,
			Revision:     readAt,
		}
		if err := checkPage(ctx, readCopy, read, descent, ours.Kvs, page); err != nil {
			return err
		}
		from = end
	}
	return nil
}

// checkPage passes the keys of one range to descent: first each key of the source, then each key
// that only the copy has. ours has the copy's keys, and page is the request for the source's.
func checkPage(
	ctx context.Context,
	readCopy, read keyReader,
	descent *lineage,
	ours []*mvccpb.KeyValue,
	page *pb.RangeRequest,
) error {
	unmatched := make(map[string]*mvccpb.KeyValue, len(ours))
	for _, kv := range ours {
		unmatched[string(kv.Key)] = kv
		descent.lastPut = max(descent.lastPut, kv.ModRevision)
	}

	for {
		theirs, err := read(ctx, page)
		if err != nil {
			return err
		}
		for _, kv := range theirs.Kvs {
			if err := descent.addSourceKey(unmatched[string(kv.Key)], kv); err != nil {
				return err
			}
			// A key that was created later is not the copy's key, even if it has the same name.
			if kv.CreateRevision <= descent.copyRevision {
				delete(unmatched, string(kv.Key))
			}
		}
		if !theirs.More || len(theirs.Kvs) == 0 {
			break
		}
		page.Key = keyAfter(theirs.Kvs)
	}

	return addMissingKeys(ctx, readCopy, descent, unmatched)
}

// addMissingKeys passes to descent the keys that the copy has and the source lacks.
func addMissingKeys(
	ctx context.Context,
	readCopy keyReader,
	descent *lineage,
	unmatched map[string]*mvccpb.KeyValue,
) error {
	for _, kv := range unmatched {
		// descent keeps only the highest create revision of a missing key (newestMissing). An older
		// key cannot change that, so it is not worth a read.
		if kv.CreateRevision <= descent.newestMissing {
			continue
		}
		// Read the key again, because a keys-only range omits its lease. A missing key with a lease
		// may simply have expired.
		whole, err := readCopy(ctx, &pb.RangeRequest{Key: kv.Key, Revision: descent.copyRevision})
		if err != nil {
			return err
		}
		for _, kv := range whole.Kvs {
			descent.addMissingKey(kv)
		}
	}
	return nil
}

// checkValue compares the value of a key that has the same revisions on both sides.
func checkValue(ctx context.Context, readCopy, read keyReader, kv *mvccpb.KeyValue) error {
	// MaxModRevision leaves the key out if it has been written again, and nothing is compared then.
	request := &pb.RangeRequest{Key: kv.Key, Serializable: true, MaxModRevision: kv.ModRevision}
	ours, err := readCopy(ctx, request)
	if err != nil {
		return err
	}
	theirs, err := read(ctx, request)
	if err != nil {
		return err
	}
	bothHaveIt := len(ours.Kvs) == 1 && len(theirs.Kvs) == 1
	if bothHaveIt && !bytes.Equal(ours.Kvs[0].Value, theirs.Kvs[0].Value) {
		return errOtherRevision(kv.ModRevision)
	}
	return nil
}

// keyAfter returns the smallest key after the last key of a page.
func keyAfter(page []*mvccpb.KeyValue) []byte {
	return append(bytes.Clone(page[len(page)-1].Key), 0)
}

// rangeOfCopy is the keyReader of the copy's local replica.
func (r *runner) rangeOfCopy(ctx context.Context, request *pb.RangeRequest) (*pb.RangeResponse, error) {
	response := new(pb.RangeResponse)
	return response, r.callCopy(ctx, mvccwire.OpRange, request, response)
}
